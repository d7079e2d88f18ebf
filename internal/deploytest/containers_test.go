//go:build unix

package deploytest

import (
	"crypto/rand"
	"flag"
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.yaml.in/yaml/v3"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/transport/certs"
)

var (
	containers = flag.Bool("containers", false, "run containers, with the current Docker daemon and kubectl context")
	repository = flag.String("repository", "localhost/ledger", "`name` of the image to build, without a tag")
	push       = flag.String("push", "docker push", "shell `command` that makes an image available to the nodes; the image is appended")
)

const (
	// rolloutTimeout allows for pods that become ready only after a minute without a quorum.
	rolloutTimeout = "--timeout=6m"
	// maxPauseSeconds is the longest time without a grant that the rollout of a StatefulSet may cause.
	maxPauseSeconds = 3.0

	// testPatches lets all pods fit on a small node, and gives the palisadectl pod a directory for the load program.
	testPatches = `patches:
  - target: {name: ledger, kind: Deployment|StatefulSet}
    patch: '[{"op": "remove", "path": "/spec/template/spec/containers/0/resources"}]'
  - target: {name: palisadectl}
    patch: |
      - {op: add, path: /spec/template/spec/volumes/-, value: {name: tmp, emptyDir: {}}}
      - {op: add, path: /spec/template/spec/containers/0/volumeMounts/-, value: {name: tmp, mountPath: /tmp}}
`
	// withoutPalisade continues testPatches. Its pods are in the Service, but do not listen.
	withoutPalisade = `  - target: {name: ledger, kind: Deployment}
    patch: |
      - {op: add, path: /spec/template/spec/containers/0/command, value: [sleep, infinity]}
      - {op: remove, path: /spec/template/spec/containers/0/livenessProbe}
      - {op: remove, path: /spec/template/spec/containers/0/readinessProbe}
      - {op: replace, path: /spec/template/spec/terminationGracePeriodSeconds, value: 1}
`
)

func requireContainers(t *testing.T) {
	if !*containers {
		t.Skip("needs -containers")
	}
}

func uniqueName() string { return "palisade-test-" + strings.ToLower(rand.Text()[:8]) }

func TestContainers_Compose(t *testing.T) {
	requireContainers(t)
	project := uniqueName()
	global := []string{"compose", "-f", serviceDir + "/compose.yaml", "-p", project}
	compose := func(args ...string) *exec.Cmd { return exec.Command("docker", append(global, args...)...) }
	t.Cleanup(func() {
		run(t, compose("--profile=tools", "down", "--volumes"))
		// The --rmi flag would delete the images concurrently. They share their parents, and a
		// deletion fails if another one has just deleted its parent.
		images := run(t, exec.Command("docker", "images", "--format={{.Repository}}", project+"-*"))
		for image := range strings.FieldsSeq(images) {
			run(t, exec.Command("docker", "rmi", image))
		}
	})
	run(t, compose("up", "--build", "--wait"))
	eventually(t, func(c *assert.CollectT) {
		status, err := output(compose("run", "--rm", "palisadectl", "status"))
		require.NoError(c, err)
		require.Contains(c, status, "3/3")
		written, err := output(compose("exec", "postgres", "psql", "-U", "ledger", "-Atc", "SELECT count(*) > 0 FROM ledger"))
		require.NoError(c, err)
		require.Equal(c, "t\n", written)
	})
}

func TestContainers_Kubernetes(t *testing.T) {
	requireContainers(t)
	arch := run(t, exec.Command("kubectl", "get", "nodes", "-o", "jsonpath={.items[0].status.nodeInfo.architecture}"))
	image := *repository + ":" + uniqueName()
	run(t, exec.Command("docker", "build", "--platform=linux/"+arch, "-f", serviceDir+"/Dockerfile", "-t", image, repoDir))
	t.Cleanup(func() { run(t, exec.Command("docker", "rmi", image)) })
	run(t, exec.Command("sh", "-c", *push+" "+image))
	loadProgram := filepath.Join(t.TempDir(), "load")
	run(t, exec.Command("env", "CGO_ENABLED=0", "GOOS=linux", "GOARCH="+arch, "go", "build", "-o", loadProgram, "./load"))

	for name, test := range map[string]func(*namespace){
		"Deployment":   testDeployment,
		"AddsPalisade": testAddsPalisade,
		"NoQuorum":     testNoQuorum,
		"StatefulSet":  testStatefulSet,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(newNamespace(t, image, loadProgram))
		})
	}
}

func testDeployment(n *namespace) {
	// Kubernetes prefers to delete the newest pods, which are spares. The cost makes it delete the members.
	scaleAndDeleteMembers := func(replicas int) {
		n.kubectl("annotate", "pods", selectService, "controller.kubernetes.io/pod-deletion-cost=-1")
		n.scale(replicas)
		n.scale(3)
	}
	n.apply("")
	n.underLoad("rolling update", n.restart)
	n.underLoad("scaled to 12 and back", func() { scaleAndDeleteMembers(12) })
	n.underLoad("all replaced at once", func() { scaleAndDeleteMembers(6) })
	n.underLoad("two deleted together", func() {
		pods := n.pods()
		n.kubectl("delete", "pod", pods[0], pods[1])
	})
}

func testAddsPalisade(n *namespace) {
	n.apply(withoutPalisade)
	began := time.Now()
	n.apply("")
	n.t.Logf("the rollout took %v", time.Since(began).Round(time.Second))
	n.waitHealthy()
}

func testNoQuorum(n *namespace) {
	n.apply("")
	n.waitHealthy()
	members := n.pods()
	n.scale(1)
	n.waitForPods(1)
	_, err := output(n.palisadectl("status"))
	require.ErrorContains(n.t, err, "no quorum")

	began := time.Now()
	n.kubectl("scale", n.workload, "--replicas=3")
	n.restart()
	n.t.Logf("the rollout took %v", time.Since(began).Round(time.Second))
	n.waitForPods(3)
	run(n.t, n.palisadectl("recover", "--yes", "--holders-stopped", "--lost", strings.Join(members, ",")))
	n.waitHealthy()
}

func testStatefulSet(n *namespace) {
	n.workload = "statefulset/ledger"
	n.apply(statefulSet)
	require.LessOrEqual(n.t, n.underLoad("rolling update", n.restart), maxPauseSeconds)
}

// A namespace holds one installation of the service, with its own database and CA.
type namespace struct {
	t           *testing.T
	name        string
	workload    string
	image       string
	loadProgram string
	databaseURL string
}

func newNamespace(t *testing.T, image, loadProgram string) *namespace {
	n := &namespace{t: t, name: uniqueName(), workload: "deployment/ledger", image: image, loadProgram: loadProgram}
	n.kubectl("create", "namespace", n.name)
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(output(n.command("get", "pods", "-o", "wide")))
			t.Log(output(n.command("logs", selectService, "--prefix", "--tail=50")))
		}
		n.kubectl("delete", "namespace", n.name, "--wait=false")
	})

	dir := t.TempDir()
	_, err := certs.Ensure(dir, certs.Request{Cluster: "ledger", Member: true, Admins: []string{"operator"}})
	require.NoError(t, err)
	for secret, file := range map[string]string{"ledger-member-tls": dir + "/member", "ledger-admin-tls": dir + "/admin-operator"} {
		n.kubectl("create", "secret", "generic", secret,
			"--from-file=ca.crt="+dir+"/ca.pem", "--from-file=tls.crt="+file+".pem", "--from-file=tls.key="+file+".key")
	}

	password := rand.Text()
	n.kubectl("wait", "--for=create", "serviceaccount/default")
	n.kubectl("run", "postgres", "--image=postgres:17-alpine", "--env=POSTGRES_USER=ledger", "--env=POSTGRES_DB=ledger", "--env=POSTGRES_PASSWORD="+password)
	n.kubectl("wait", "--for=condition=Ready", "pod/postgres", rolloutTimeout)
	n.databaseURL = "user=ledger password=" + password + " host=" + n.kubectl("get", "pod/postgres", "-o", "jsonpath={.status.podIP}")
	return n
}

func (n *namespace) command(args ...string) *exec.Cmd {
	return exec.Command("kubectl", append([]string{"--namespace", n.name}, args...)...)
}

func (n *namespace) kubectl(args ...string) string {
	n.t.Helper()
	return run(n.t, n.command(args...))
}

func (n *namespace) palisadectl(args ...string) *exec.Cmd {
	return n.command(append([]string{"exec", "deployment/palisadectl", "--", "palisadectl"}, args...)...)
}

func (n *namespace) query(sql string) *exec.Cmd {
	return n.command("exec", "postgres", "--", "psql", "-U", "ledger", "-Atc", sql)
}

// apply applies the README's overlay, followed by testPatches and extra, and waits for the rollout. It omits
// the objects that need cert-manager or the Prometheus Operator.
func (n *namespace) apply(extra string) {
	dir := writeOverlay(n.t, testPatches+extra)
	writeFile(n.t, filepath.Join(dir, "database-url"), n.databaseURL)
	objects := render(n.t, dir)
	var text strings.Builder
	encoder := yaml.NewEncoder(&text)
	for _, kind := range []string{"ConfigMap", "Secret", "Service", "NetworkPolicy", "PodDisruptionBudget", "Deployment", "StatefulSet"} {
		for _, object := range objects[kind] {
			require.NoError(n.t, encoder.Encode(object.value))
		}
	}
	require.NoError(n.t, encoder.Close())
	replacer := strings.NewReplacer("namespace: ledger", "namespace: "+n.name, "registry.example.com/ledger:v1", n.image)
	cmd := n.command("apply", "-f", "-")
	cmd.Stdin = strings.NewReader(replacer.Replace(text.String()))
	run(n.t, cmd)
	n.waitForRollout()
}

func (n *namespace) scale(replicas int) {
	n.kubectl("scale", n.workload, fmt.Sprint("--replicas=", replicas))
	n.waitForRollout()
}

func (n *namespace) restart() {
	n.kubectl("rollout", "restart", n.workload)
	n.waitForRollout()
}

func (n *namespace) waitForRollout() { n.kubectl("rollout", "status", n.workload, rolloutTimeout) }

// pods returns the names of the service's pods, including those that are terminating.
func (n *namespace) pods() []string {
	return strings.Fields(n.kubectl("get", "pods", selectService, "-o", "jsonpath={.items[*].metadata.name}"))
}

// waitForPods waits until the service has count pods, none of which has restarted.
func (n *namespace) waitForPods(count int) {
	eventually(n.t, func(c *assert.CollectT) {
		restarts, err := output(n.command("get", "pods", selectService, "-o", "jsonpath={range .items[*]}{..restartCount},{end}"))
		require.NoError(c, err)
		require.Equal(c, strings.Repeat("0,", count), restarts)
	})
}

// waitHealthy waits until there are three pods, all are healthy members, and the fence accepts the leader's
// writes. It then checks that the tokens in the table have never fallen.
func (n *namespace) waitHealthy() {
	n.waitForPods(3)
	pods := n.pods()
	eventually(n.t, func(c *assert.CollectT) {
		status, err := output(n.palisadectl("status"))
		require.NoError(c, err)
		require.NotContains(c, status, "PENDING")
		for _, pod := range pods {
			require.Regexp(c, pod+` +\S+ +active`, status)
		}
		writer, err := output(n.query(`SELECT split_part(writer, '/', 1) FROM ledger WHERE written_at > now() - interval '2s' ORDER BY id DESC LIMIT 1`))
		require.NoError(c, err)
		require.Contains(c, pods, strings.TrimSpace(writer))
	})
	require.Empty(n.t, run(n.t, n.query(`SELECT * FROM (SELECT id, token - lag(token) OVER (ORDER BY id) AS rise FROM ledger) rises WHERE rise < 0`)))
}

// underLoad calls change while the load program runs, and returns the longest time between two grants of a key.
func (n *namespace) underLoad(name string, change func()) (pauseSeconds float64) {
	t := n.t
	n.waitHealthy()
	install := n.command("exec", "-i", "deployment/palisadectl", "--", "sh", "-c", "cat >/tmp/load && chmod +x /tmp/load")
	install.Stdin = strings.NewReader(readFile(t, n.loadProgram))
	run(t, install)

	var stdout, stderr testutil.Buffer
	load := n.command("exec", "-i", "deployment/palisadectl", "--", "/tmp/load")
	load.Stdout = &stdout
	load.Stderr = &stderr
	stdin, err := load.StdinPipe()
	require.NoError(t, err)
	defer stdin.Close()
	require.NoError(t, load.Start())
	eventually(t, func(c *assert.CollectT) { require.NotEmpty(c, stdout.String(), stderr.String()) })

	began := time.Now()
	change()
	n.waitHealthy()
	took := time.Since(began).Round(time.Second)
	time.Sleep(coordinator.DefaultTTL) // a lease that is no longer renewed ends within this time
	require.NoError(t, stdin.Close())
	err = load.Wait()
	require.NoError(t, err, "%s: %s", name, stderr.String())

	var grants int
	_, err = fmt.Sscanf(stdout.String(), "started\n%d %g", &grants, &pauseSeconds)
	require.NoError(t, err)
	t.Logf("%s: healthy after %v; %d grants; at most %.2f s between two grants of a key", name, took, grants, pauseSeconds)
	return pauseSeconds
}
