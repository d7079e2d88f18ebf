package member

import (
	"context"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/transport"
)

func TestDevelopment_StartsEmptyWithLongTTL(t *testing.T) {
	t.Setenv("TMPDIR", t.TempDir())
	log := setEnv(t, "DEVELOPMENT=true")
	start := func(wantDirs int) (*coordinator.Coordinator, *coordinator.Lease) {
		c, err := OpenOrConnect(t.Context())
		require.NoError(t, err)
		t.Cleanup(func() { _ = c.Close() }) // it may report the lease
		lease, err := c.Acquire(t.Context(), "key", coordinator.WithTTL(5*time.Second), coordinator.WithLockDelay(time.Second))
		require.NoError(t, err)
		require.Greater(t, lease.Remaining(), 12*time.Hour)
		info, err := c.Inspect(t.Context(), "key")
		require.NoError(t, err)
		require.Greater(t, info.TTL, lease.Remaining())
		dirs, err := os.ReadDir(os.TempDir())
		require.NoError(t, err)
		require.Len(t, dirs, wantDirs)
		return c, lease
	}

	first, abandoned := start(1)
	_, err := first.Acquire(t.Context(), "other", coordinator.WithTTL(2*DefaultMaxTTL))
	require.ErrorIs(t, err, coordinator.ErrInvalid, "production would reject this TTL")
	require.ErrorIs(t, abandoned.EnsureRemaining(t.Context(), time.Minute), coordinator.ErrInvalid, "it exceeds the requested TTL")
	require.NoError(t, first.Close())
	require.Contains(t, log.String(), "development mode")

	_, lease := start(1)
	require.Greater(t, lease.Token(), abandoned.Token(), "the database keeps its fences")
	start(2) // the directory of a running member stays
}

func TestDevelopment_KeepsOtherDirectories(t *testing.T) {
	t.Setenv("TMPDIR", t.TempDir())
	stopped := Config{Dir: filepath.Join(os.TempDir(), "data"), Size: 1}
	require.NoError(t, Run(t.Context(), stopped, func(context.Context, *coordinator.Coordinator) error { return nil }))
	starting, err := newDevelopmentDir()
	require.NoError(t, err)
	_, err = newDevelopmentDir()
	require.NoError(t, err)
	require.DirExists(t, stopped.Dir)
	require.DirExists(t, starting)
}

func TestOpen_RefusesToIgnorePolicyFile(t *testing.T) {
	t.Setenv("TMPDIR", t.TempDir())
	setEnv(t, "POLICY_FILE=policy.json")
	withSeeds := func(policyFile string) Config {
		address := testutil.ReserveAddrs(t, 1)[0]
		return Config{
			Dir: t.TempDir(), Storage: Persistent, Cluster: "ledger", TLS: transport.Insecure,
			Seeds: []string{address}, Listen: address, Advertise: address, PolicyFile: policyFile,
		}
	}
	run := func(cfg Config) error {
		return Run(t.Context(), cfg, func(context.Context, *coordinator.Coordinator) error { return nil })
	}

	require.NoError(t, run(Config{Development: true}))
	require.NoError(t, run(Config{Dir: t.TempDir(), Size: 1}))
	require.NoError(t, run(withSeeds("own.json")))

	err := run(withSeeds(""))
	require.ErrorIs(t, err, coordinator.ErrInvalid)
	require.ErrorContains(t, err, "PALISADE_POLICY_FILE is set")
}

func TestOpen_RefusesToRunAloneInDeployment(t *testing.T) {
	const palisadectlEnv = "ENDPOINTS=ledger:7400|CLUSTER=ledger|CACERT=ca.pem|CERT=admin.pem|KEY=admin.key"
	t.Setenv("TMPDIR", t.TempDir())
	development := Config{Development: true}
	single := Config{Dir: t.TempDir(), Size: 1}
	for _, c := range []struct {
		cfg     Config
		env     string
		wantErr string
	}{
		{development, "DIR=/data|STORAGE=persistent|SEEDS=ledger:7400", "PALISADE_DIR, PALISADE_STORAGE, PALISADE_SEEDS"},
		{development, "DIR=/data|SIZE=1", "PALISADE_DIR"},
		{development, "LISTEN=:1|ADVERTISE=a:1", "PALISADE_LISTEN, PALISADE_ADVERTISE"},
		{development, palisadectlEnv, ""},
		{single, "SEEDS=ledger:7400", "PALISADE_SEEDS"},
		{single, "DIR=/data|SIZE=1|" + palisadectlEnv, ""},
	} {
		setEnv(t, c.env)
		err := Run(t.Context(), c.cfg, func(context.Context, *coordinator.Coordinator) error { return nil })
		if c.wantErr == "" {
			require.NoError(t, err, c.env)
			continue
		}
		require.ErrorIs(t, err, coordinator.ErrInvalid, c.env)
		require.ErrorContains(t, err, c.wantErr)
		require.ErrorContains(t, err, "member.ConfigFromEnv")
	}
}
