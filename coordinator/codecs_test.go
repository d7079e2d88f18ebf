package coordinator_test

import (
	"os"
	"os/exec"
	"reflect"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/vmihailenco/msgpack/v5"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/transport"
)

// inOwnProcess runs a test in a child process, because a codec cannot be unregistered.
func inOwnProcess(t *testing.T, test func()) {
	const variable = "CODEC_TEST_CHILD"
	if os.Getenv(variable) != "" {
		test()
		return
	}
	cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.v", "-test.timeout=1m", "-test.run=^"+t.Name()+"$")
	cmd.Env = append(os.Environ(), variable+"=true")
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s", out)
	require.Contains(t, string(out), "--- PASS: "+t.Name())
}

func encodeSeconds(e *msgpack.Encoder, v reflect.Value) error {
	return e.EncodeInt(v.Int() / int64(time.Second))
}

func decodeSeconds(d *msgpack.Decoder, v reflect.Value) error {
	seconds, err := d.DecodeInt64()
	v.SetInt(seconds * int64(time.Second))
	return err
}

func TestOpen_RefusesCodecThatChangesFormats(t *testing.T) {
	encodeNil := func(e *msgpack.Encoder, _ reflect.Value) error { return e.EncodeNil() }
	encodeLowerCase := func(e *msgpack.Encoder, v reflect.Value) error { return e.EncodeString(strings.ToLower(v.String())) }
	encodePanics := func(*msgpack.Encoder, reflect.Value) error { panic("unexpected value") }
	for name, register := range map[string]func(){
		"Duration":         func() { msgpack.Register(time.Duration(0), encodeSeconds, decodeSeconds) },
		"Duration-decoder": func() { msgpack.Register(time.Duration(0), nil, decodeSeconds) },
		"string":           func() { msgpack.Register("", encodeLowerCase, nil) },
		"uint64":           func() { msgpack.Register(uint64(0), encodeNil, nil) },
		"Token":            func() { msgpack.Register(token.Token(0), encodeNil, nil) },
		"bool":             func() { msgpack.Register(false, encodePanics, nil) },
	} {
		t.Run(name, func(t *testing.T) {
			inOwnProcess(t, func() {
				register()
				typeName, _, _ := strings.Cut(name, "-")
				_, openErr := member.Open(t.Context(), member.Config{Dir: t.TempDir(), Size: 1})
				_, connectErr := coordinator.Connect(t.Context(), coordinator.ClientConfig{
					Cluster: "test", Seeds: []string{"127.0.0.1:1"}, TLS: transport.Insecure,
				})
				for _, err := range []error{openErr, connectErr} {
					require.ErrorIs(t, err, coordinator.ErrInvalid)
					require.Regexp(t, `codec for \S*`+typeName+",.*release all detached locks first", err.Error())
				}
			})
		})
	}
}

func TestOpen_IgnoresUnrelatedAndLaterCodecs(t *testing.T) {
	inOwnProcess(t, func() {
		synctest.Test(t, func(t *testing.T) {
			type timeout time.Duration
			msgpack.Register(timeout(0), encodeSeconds, decodeSeconds)
			msgpack.Register(time.Month(0), encodeSeconds, decodeSeconds)
			c := locktest.New(t, 1).Node(1).Coordinator()

			var used atomic.Bool
			encodeAndRecord := func(e *msgpack.Encoder, v reflect.Value) error {
				used.Store(true)
				return e.EncodeInt(v.Int())
			}
			msgpack.Register(time.Duration(0), encodeAndRecord, nil)
			lease, err := c.Acquire(t.Context(), "key")
			require.NoError(t, err)
			_, err = lease.Detach(t.Context(), 10*time.Minute)
			require.NoError(t, err)
			require.False(t, used.Load(), "the later codec has encoded the duration of the lock")
		})
	})
}
