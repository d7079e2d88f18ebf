package partition_test

import (
	"context"
	"io"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/coordinator/logs"
	"github.com/palisade-go/palisade/coordinator/member"
)

const (
	secretKey = "ada@example.com" // in partition 0

	refusedRecord = `level=WARN msg="refused a routed call"`
	slowRecord    = `level=WARN msg="a handler has run for longer`
	stuckRecord   = `level=WARN msg="a handler has not returned`
	stuckWarning  = `level=WARN msg="the work on a partition has not returned`
)

// records returns the lines of the log that match pattern.
func (b *bank) records(pattern string) []string {
	time.Sleep(time.Millisecond) // the log is asynchronous
	return regexp.MustCompile(pattern+".*").FindAllString(b.logs.String(), -1)
}

func TestService_LogsRefusedAndSlowCalls(t *testing.T) {
	runHereAndThere(t, func(b *bank, from int, _ string) {
		_, err := b.call(from, secretKey, time.Minute, takeTime(3*time.Second))
		require.NoError(b, err)
		_, err = b.call(from, secretKey, time.Nanosecond, succeed)
		require.NoError(b, err, "the key is free")
		require.Empty(b, b.records("level=WARN.* method="), "the service is healthy")

		first := b.start(from, secretKey, order{}, takeTime(3*time.Second+time.Millisecond))
		second := b.start(from, secretKey, order{}, takeTime(time.Minute))
		_, err = b.call(from, secretKey, 2*time.Second, succeed)
		b.requireNotRun(err, coordinator.ErrLimitExceeded)
		require.Len(b, b.records(refusedRecord+`.* method=do partition=0 partition_key=bank/partition/0 waited=1s cause="the key's`), 1)

		require.NoError(b, harness.Receive(b, first))
		require.Len(b, b.records(slowRecord+`.* method=do partition=0 .* waited=0s ran=3.001s`), 1)
		time.Sleep(5 * time.Second)
		require.Len(b, b.records(slowRecord+`.* waited=3.001s ran=`), 1, "the handler is still running")
		require.NoError(b, harness.Receive(b, second))
		require.Len(b, b.records(slowRecord), 2)
		require.NotContains(b, b.logs.String(), secretKey)
	})
}

// stick starts calls whose handlers ignore their contexts, until the test ends. Then it makes their
// partition load again.
func (b *bank) stick(keys ...string) {
	for _, key := range keys {
		b.start(1, key, order{}, func(context.Context) error {
			<-b.Context().Done()
			return nil
		})
	}
	_, err := b.call(1, b.keysAt(1, len(keys)+1)[len(keys)], soon, failWith(io.EOF))
	require.Error(b, err)
}

func TestService_RepeatsWarningForStuckHandlers(t *testing.T) {
	runBank(t, 1, func(b *bank) {
		keys := b.keysAt(1, 2)
		before, err := b.call(1, keys[0], soon, succeed)
		require.NoError(b, err)
		b.stick(keys...)

		time.Sleep(5 * time.Second)
		for repeats := 1; repeats <= 3; repeats++ {
			require.Len(b, b.records(stuckWarning+`.* key=bank/partition/0 partition=0 token=`+before.Token.String()+` held=true`), repeats)
			require.Len(b, b.records(stuckRecord+`.* method=do partition=0 `), repeats*len(keys))
			time.Sleep(30 * time.Second)
		}

		// The lease is still held, so only a revocation ends the outage.
		require.NoError(b, b.cluster.Node(1).Coordinator().Revoke(b.Context(), "bank/partition/0", before.Token, "stuck"))
		after, err := b.call(1, keys[0], time.Minute, succeed)
		require.NoError(b, err)
		require.Greater(b, after.Token, before.Token)
	})
}

func TestService_LogsKeysOnlyIfAsked(t *testing.T) {
	hide := func(key string) string {
		return strings.NewReplacer(secretKey, "{email}", "bank", "{set}").Replace(key)
	}
	for name, test := range map[string]struct {
		logKeys      bool
		normalizeKey func(string) string
		want         string
	}{
		"default":      {want: ` partition_key=bank/partition/0 waited=`},
		"LogKeys":      {logKeys: true, want: ` partition_key=bank/partition/0 key=` + secretKey + ` `},
		"NormalizeKey": {logKeys: true, normalizeKey: hide, want: ` partition_key={set}/partition/0 key={email} `},
	} {
		t.Run(name, func(t *testing.T) {
			observed := locktest.WithConfig(func(_ int, cfg *member.Config) {
				cfg.Observers = append(cfg.Observers, logs.New(cfg.Logger, logs.Options{NormalizeKey: test.normalizeKey}))
			})
			runBank(t, 1, func(b *bank) {
				b.branch(1).stop()
				b.cfg.LogKeys = test.logKeys
				b.serve(b.cluster.Node(1))
				time.Sleep(soon)

				slow := b.start(1, secretKey, order{}, takeTime(time.Second))
				for range 100 {
					_, err := b.call(1, secretKey, time.Millisecond, succeed)
					b.requireNotRun(err, coordinator.ErrLimitExceeded)
				}
				require.NoError(b, harness.Receive(b, slow))
				b.stick(secretKey)
				time.Sleep(5 * time.Second)

				want := ".*" + regexp.QuoteMeta(test.want)
				require.Len(b, b.records(refusedRecord+want), 10, "the limit on the rate")
				require.Len(b, b.records(slowRecord+want), 1)
				require.Len(b, b.records(stuckRecord+want), 1)
				require.Equal(b, name == "LogKeys", strings.Contains(b.logs.String(), secretKey))
			}, observed)
		})
	}
}
