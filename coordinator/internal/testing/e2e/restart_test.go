//go:build unix

package e2e

import (
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/testutil"
)

// newMovingCluster starts a cluster and then changes its settings, so that each
// node gets a new address and hostname when it restarts.
func newMovingCluster(t *testing.T) *cluster {
	c := newCluster(t)
	c.config.TTL, c.config.ElectionTimeout = time.Minute, time.Second
	var newPrefix string
	if err := checkNamespace(t, startInUTSNamespace, "SetHostname", "check"); err != nil {
		t.Logf("changing only addresses, because a child cannot set its hostname: %v", err)
	} else {
		c.startCmd, c.config.HostnamePrefix, newPrefix = startInUTSNamespace, "old-host-", "new-host-"
	}
	c.start(c.ids...)
	c.waitReady(c.ids...)

	c.config.HostnamePrefix = newPrefix
	for i, addr := range testutil.ReserveAddrs(t, len(c.ids)) {
		c.addrs[c.ids[i]] = strings.Replace(addr, "127.0.0.1", "localhost", 1)
	}
	return c
}

// checkNamespace returns why start cannot start a process, or else the result of a method in it.
func checkNamespace(t *testing.T, start func(*exec.Cmd) error, method string, args any) error {
	cmd := exec.Command("true")
	cmd.SysProcAttr = &syscall.SysProcAttr{}
	if err := start(cmd); err != nil {
		return err
	}
	require.NoError(t, cmd.Wait())
	return startStandalone(t, start).try(method, args, nil)
}

// Config.Seeds is outdated on the nodes that have yet to restart, and premature on the
// others. They stay connected through the addresses that their peers advertise.
func TestRollingRestart_NewAddresses(t *testing.T) {
	integration(t)
	c := newMovingCluster(t)
	leases := newCanaries(c, c.ids...)
	for _, id := range c.ids {
		c.running[id].call("Drain", nil, nil)
		c.stop("Close", id)
		c.start(id)
		c.waitReady(c.ids...)
		leases.requireRenewable(c.except(id)...)
		leases.acquire(id)
	}
	c.stop("Close", c.ids...)
}
