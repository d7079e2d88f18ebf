package main

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/transport"
	"github.com/palisade-go/palisade/transport/certs"
)

func TestClient_List(t *testing.T) {
	c := newTestCluster(t)
	worker, err := coordinator.Connect(t.Context(), coordinator.ClientConfig{
		Cluster: "billing", Seeds: c.addrs[:1], TLS: certs.Files("certs", transport.Identity{Client: "worker"}),
	})
	require.NoError(t, err)
	defer worker.Close()
	_, err = worker.Acquire(t.Context(), "a", coordinator.WithTTL(time.Hour))
	require.NoError(t, err)
	lease, err := c.first.Acquire(t.Context(), "b", coordinator.WithMinHold(time.Hour))
	require.NoError(t, err)
	require.NoError(t, lease.Release(t.Context()))

	expect(t, "client list", 0,
		`NAME +ROLE +SESSIONS +IDLE +LEASES +WAITERS +DELAYS +BYTES +CONNECTIONS +WATCHES\n`,
		`\nalice +admin +0 \(0%\) +\d +0 +0 +0 +0 \(0%\) +1 +0\n`,
		`\nworker +client +1 \(0%\) +\d +1 +0 +0 +385 \(0%\) +1 +0\n`,
		`\nnode-1 +member +0 +\d +0 +0 +1 +1153 \(0%\) +- +-\n`,
	)
	expect(t, "client list -o json", 0, `"name": "worker",\s+"admin": false,`, `"session_share": 0.000244`, `"node": 1,`)
	expect(t, "client list --cert certs/client-worker.pem --key certs/client-worker.key", exitDenied, "use an admin certificate")
}
