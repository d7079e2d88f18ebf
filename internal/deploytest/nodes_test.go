//go:build unix

package deploytest

import (
	"flag"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var (
	stopNode  = flag.String("stop-node", "", "shell `command` that cuts a node's power; its name is appended. Needs four workers, and volumes that can move")
	startNode = flag.String("start-node", "", "shell `command` that starts the node again; its name is appended")
)

const (
	// maxReplacement is the longest time from a node's death until another pod runs in place of its
	// own.
	maxReplacement = 120 * time.Second

	outOfServiceTaint = "node.kubernetes.io/out-of-service=nodeshutdown:NoExecute"
)

// testNodes installs the service with both storages on three workers, and drains those in turn.
// With -stop-node, one of them then dies. No lease may be lost.
func testNodes(t *testing.T, image string) {
	onVolumes := newNamespace(t, image, volumes)
	onEphemeral := newNamespace(t, image, ephemeral)
	both := []*namespace{onVolumes, onEphemeral}
	kubectl := onVolumes.kubectl // nodes have no namespace
	underLoad := func(name string, change func()) {
		onVolumes.underLoad(name, func() { onEphemeral.underLoad(name, change) })
	}

	const selectWorkers = "--selector=!" + controlPlaneLabel
	workers := strings.Fields(kubectl("get", "nodes", selectWorkers, "-o", "jsonpath={.items[*].metadata.name}"))
	require.GreaterOrEqual(t, len(workers), 3, "too few workers")
	defer kubectl("uncordon", selectWorkers)
	for _, extra := range workers[3:] {
		kubectl("cordon", extra)
	}
	workers = workers[:3]
	onEphemeral.apply("")
	onVolumes.apply("")

	underLoad("three nodes drained in turn", func() {
		for _, worker := range workers {
			// Only the disruption budgets make this wait for the pods of the previous node.
			kubectl("drain", worker, "--pod-selector=app.kubernetes.io/name=ledger", "--delete-emptydir-data", rolloutTimeout)
			for _, n := range both {
				n.waitForScheduler()
			}
			kubectl("uncordon", worker)
		}
	})
	for _, n := range both {
		assert.ElementsMatch(t, workers, n.runningOn(), n.storage.name)
	}

	if *stopNode != "" {
		kubectl("uncordon", selectWorkers)
		underLoad("a node dies", func() { killNode(t, onVolumes, onEphemeral) })
	}
}

// killNode stops a node until its pods in both namespaces have been replaced.
func killNode(t *testing.T, onVolumes, onEphemeral *namespace) {
	// The worst node to lose is that of the palisadectl pod which kubectl chooses.
	kubectl := onEphemeral.kubectl
	adminPod := strings.TrimSpace(kubectl("exec", "deployment/palisadectl", "--", "hostname"))
	dead := kubectl("get", "pod", adminPod, "-o", "jsonpath={.spec.nodeName}")
	died := time.Now()
	run(t, exec.Command("sh", "-c", *stopNode+" "+dead))
	defer run(t, exec.Command("sh", "-c", *startNode+" "+dead))

	kubectl("wait", "--for=condition=Ready=false", "pod/"+adminPod, rolloutTimeout)
	status, err := output(onEphemeral.palisadectl("status")) // reports the dead member with an error
	assert.Contains(t, status, "2/3", "%v", err)
	onEphemeral.logf("status %v after the node died:\n%s", time.Since(died).Round(time.Second), status)

	waitForReplacement := func(n *namespace) time.Duration {
		eventually(t, func(c *assert.CollectT) {
			alive := slices.DeleteFunc(n.runningOn(), func(name string) bool { return name == dead })
			require.Len(c, alive, 3)
		})
		took := time.Since(died).Round(time.Second)
		n.logf("the replacement ran %v after the node died", took)
		return took
	}
	assert.LessOrEqual(t, waitForReplacement(onEphemeral), maxReplacement)

	// A StatefulSet replaces its pod only once someone has confirmed that the node is off.
	kubectl("taint", "node", dead, outOfServiceTaint)
	defer kubectl("taint", "node", dead, outOfServiceTaint+"-")
	waitForReplacement(onVolumes)
	onVolumes.waitHealthy()
	onEphemeral.waitHealthy()
}

// runningOn returns the node of each running pod of the service.
func (n *namespace) runningOn() []string {
	return strings.Fields(n.kubectl("get", "pods", selectService, "--field-selector=status.phase=Running", "-o", "jsonpath={.items[*].spec.nodeName}"))
}

// waitForScheduler waits until the scheduler has tried to place three pods of the service.
func (n *namespace) waitForScheduler() {
	eventually(n.t, func(c *assert.CollectT) {
		conditions, err := output(n.command("get", "pods", selectService, "-o", "jsonpath={..conditions[*].type}"))
		require.NoError(c, err)
		require.Equal(c, 3, strings.Count(conditions, "PodScheduled"))
	})
}
