//go:build unix

package deploytest

import (
	"crypto/rand"
	"encoding/json"
	"fmt"
	"net"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/transport/certs"
)

// crdFiles lists the custom resource definitions, by the Go module that contains them.
var crdFiles = map[string][]string{
	"github.com/cert-manager/cert-manager@v1.19.1": {
		"deploy/crds/cert-manager.io_certificates.yaml",
		"deploy/crds/cert-manager.io_issuers.yaml",
	},
	"github.com/prometheus-operator/prometheus-operator@v0.86.1": {
		"example/prometheus-operator-crd/monitoring.coreos.com_podmonitors.yaml",
		"example/prometheus-operator-crd/monitoring.coreos.com_prometheusrules.yaml",
	},
}

// A controlPlane is a Kubernetes cluster without kubelets. It creates and schedules pods, but does not run them.
type controlPlane struct {
	t   *testing.T
	dir string
}

func startControlPlane(t *testing.T) *controlPlane {
	k := &controlPlane{t: t, dir: t.TempDir()}
	addrs := testutil.ReserveAddrs(t, 3)
	etcdURL := "http://" + addrs[0]
	peerURL := "http://" + addrs[1]
	host, port, err := net.SplitHostPort(addrs[2])
	require.NoError(t, err)
	start(t, exec.Command("etcd", "--data-dir", k.path("etcd"), "--listen-client-urls", etcdURL, "--advertise-client-urls", etcdURL,
		"--listen-peer-urls", peerURL, "--initial-advertise-peer-urls", peerURL, "--initial-cluster", "default="+peerURL))

	// Any key can sign the tokens of service accounts.
	keys, err := certs.Ensure(k.path("keys"), certs.Request{Cluster: "test", Clients: []string{"test"}})
	require.NoError(t, err)
	signer := keys[0].Files
	token := rand.Text()
	writeFile(t, k.path("tokens.csv"), token+",admin,admin,system:masters\n")
	writeFile(t, k.path("kubeconfig"), fmt.Sprintf(`{apiVersion: v1, kind: Config, current-context: test,
clusters: [{name: test, cluster: {server: "https://%s", insecure-skip-tls-verify: true}}],
users: [{name: test, user: {token: %s}}],
contexts: [{name: test, context: {cluster: test, user: test, namespace: ledger}}]}`, addrs[2], token))
	start(t, exec.Command("kube-apiserver", "--etcd-servers", etcdURL, "--cert-dir", k.dir,
		"--bind-address", host, "--secure-port", port, "--advertise-address", host, "--endpoint-reconciler-type=none",
		"--service-cluster-ip-range=10.96.0.0/24", "--token-auth-file", k.path("tokens.csv"), "--authorization-mode=RBAC",
		"--service-account-issuer=https://test", "--service-account-key-file", signer.CertFile, "--service-account-signing-key-file", signer.KeyFile,
		"--disable-admission-plugins=TaintNodesByCondition"))
	eventually(t, func(c *assert.CollectT) {
		_, err := output(k.command("get", "--raw", "/readyz"))
		require.NoError(c, err)
	})

	args := []string{"create"}
	for module, files := range crdFiles {
		download := exec.Command("go", "mod", "download", "-json", module)
		download.Dir = k.dir // outside this module, whose go.sum must not change
		var info struct{ Dir string }
		require.NoError(t, json.Unmarshal([]byte(run(t, download)), &info))
		for _, file := range files {
			args = append(args, "-f", filepath.Join(info.Dir, file))
		}
	}
	k.kubectl(args...)
	eventually(t, func(c *assert.CollectT) {
		_, err := output(k.command("get", "certificates,issuers,podmonitors,prometheusrules"))
		require.NoError(c, err)
	})

	common := []string{"--kubeconfig", k.path("kubeconfig"), "--leader-elect=false", "--secure-port=0"}
	start(t, exec.Command("kube-scheduler", common...))
	start(t, exec.Command("kube-controller-manager", append(common, "--controllers=deployment,replicaset,disruption,serviceaccount")...))
	return k
}

func (k *controlPlane) path(name string) string { return filepath.Join(k.dir, name) }

func (k *controlPlane) command(args ...string) *exec.Cmd {
	// With --warnings-as-errors, a deprecated field or a violation of the Pod Security level is an error.
	global := []string{"--kubeconfig", k.path("kubeconfig"), "--cache-dir", k.path("cache"), "--warnings-as-errors"}
	return exec.Command("kubectl", append(global, args...)...)
}

func (k *controlPlane) kubectl(args ...string) string {
	k.t.Helper()
	return run(k.t, k.command(args...))
}

// withInput returns a kubectl command that reads objects from input.
func (k *controlPlane) withInput(input string, args ...string) *exec.Cmd {
	cmd := k.command(append(args, "-f", "-")...)
	cmd.Stdin = strings.NewReader(input)
	return cmd
}

func (k *controlPlane) addNode(name string, cpus int) {
	const object = `---
{apiVersion: v1, kind: Node, metadata: {name: %s, labels: {kubernetes.io/hostname: %[1]s}},
 status: {allocatable: {cpu: "%d", memory: 16Gi, pods: "100"}}}`
	run(k.t, k.withInput(fmt.Sprintf(object, name, cpus), "create"))
}

// waitForPods waits until the service's pods are on the given nodes. A pod for which the
// scheduler has found no node is on the node "Unschedulable".
func (k *controlPlane) waitForPods(nodes ...string) {
	k.t.Helper()
	const template = `{range .items[*]}{.spec.nodeName}{.status.conditions[?(@.type=="PodScheduled")].reason} {end}`
	eventually(k.t, func(c *assert.CollectT) {
		found, err := output(k.command("get", "pods", selectService, "-o", "jsonpath="+template))
		require.NoError(c, err)
		require.ElementsMatch(c, nodes, strings.Fields(found))
	})
}

// waitForField waits until a field of an object has the given value.
func (k *controlPlane) waitForField(object, field, value string) {
	k.t.Helper()
	eventually(k.t, func(c *assert.CollectT) {
		found, err := output(k.command("get", object, "-o", "jsonpath={"+field+"}"))
		require.NoError(c, err)
		require.Equal(c, value, found, "%s of %s", field, object)
	})
}

func (k *controlPlane) evict(pod string) error {
	eviction := fmt.Sprintf(`{"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": %q}}`, pod)
	_, err := output(k.withInput(eviction, "create", "--raw", "/api/v1/namespaces/ledger/pods/"+pod+"/eviction"))
	return err
}

func TestManifests_ControlPlane(t *testing.T) {
	requireTools(t)
	t.Parallel()
	k := startControlPlane(t)
	overlay := writeOverlay(t, "")
	apply := []string{"apply", "--validate=strict"}

	t.Log("the first apply creates three pods, and puts no two on one node")
	k.addNode("full", 0)
	k.addNode("a", 4)
	k.addNode("b", 4)
	k.kubectl(append(apply, "-k", overlay)...)
	k.waitForPods("a", "b", "Unschedulable")
	k.addNode("c", 4)
	k.waitForPods("a", "b", "c")
	k.waitForField("deployment/palisadectl", ".status.replicas", "1")

	t.Log("the variant with volumes is valid")
	require.Contains(t, k.kubectl(append(apply, "--dry-run=server", "-k", writeOverlay(t, statefulSet))...), "statefulset.apps/ledger created")

	t.Log("the API server rejects broken manifests")
	documents := strings.Split(k.kubectl("kustomize", overlay), "\n---\n")
	for _, tt := range []struct{ old, new, want string }{
		{"publishNotReadyAddresses:", "publishNotReadyAddress:", "unknown field"},
		{"renewBefore:", "renewbefore:", "unknown field"},
		{"podMetricsEndpoints:", "endpoints:", "unknown field"},
		{"allowPrivilegeEscalation: false", "allowPrivilegeEscalation: true", "would violate PodSecurity"},
	} {
		i := slices.IndexFunc(documents, func(document string) bool { return strings.Contains(document, tt.old) })
		require.GreaterOrEqual(t, i, 0, tt.old)
		_, err := output(k.withInput(strings.ReplaceAll(documents[i], tt.old, tt.new), append(apply, "--dry-run=server")...))
		require.ErrorContains(t, err, tt.want, tt.new)
	}

	t.Log("a drain evicts only one member")
	pods := strings.Fields(k.kubectl("get", "pods", selectService, "-o", "jsonpath={.items[*].metadata.name}"))
	for _, pod := range pods {
		k.kubectl("patch", "pod", pod, "--subresource=status", "-p", `{"status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}}`)
	}
	k.waitForField("poddisruptionbudget/ledger", ".status.currentHealthy", "3")
	require.NoError(t, k.evict(pods[0]))
	require.ErrorContains(t, k.evict(pods[1]), "disruption budget")
}
