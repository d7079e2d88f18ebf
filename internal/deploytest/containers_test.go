//go:build unix

package deploytest

import (
	"cmp"
	"crypto/rand"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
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
	rolloutTimeout = "--timeout=8m"
	// maxPauseSeconds is the longest time without a grant that the rollout of a StatefulSet may cause.
	maxPauseSeconds = 3.0
	// maxHealSeconds is the longest time without a grant while the listed pods run.
	maxHealSeconds = 150.0

	// smallResources replaces the requests of a container. With no request at all, its pod would be in the class
	// BestEffort, whose pods together get less CPU time on a busy node than one load program. Members would then
	// stall for seconds, and miss elections and handovers.
	smallResources = `{"requests": {"cpu": "30m"}}`

	// testPatches lets all pods fit on a small node, and runs the script of namespace.crash.
	testPatches = `patches:
  - target: {name: ledger, kind: Deployment|StatefulSet}
    patch: |
      - {op: replace, path: /spec/template/spec/containers/0/resources, value: ` + smallResources + `}
      - {op: add, path: /spec/template/spec/containers/0/command, value: [sh, -c, "[ -e /data/script ] && . /data/script; exec service"]}
`
	// withEndlessJob continues testPatches.
	withEndlessJob = `  - target: {name: ledger, kind: Deployment}
    patch: '[{"op": "add", "path": "/spec/template/spec/containers/0/command", "value": ["load", "-member"]}]'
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
	run(t, exec.Command("docker", "build", "--platform=linux/"+arch, "-f", deployDir+"/Dockerfile", "--build-arg=MAIN=examples/service", "-t", image, repoDir))
	t.Cleanup(func() { run(t, exec.Command("docker", "rmi", image)) })
	dir := t.TempDir()
	run(t, exec.Command("env", "CGO_ENABLED=0", "GOOS=linux", "GOARCH="+arch, "go", "build", "-o", dir, "./testdata/load"))
	writeFile(t, filepath.Join(dir, "Dockerfile"), "FROM "+image+"\nCOPY load /usr/local/bin/\n")
	run(t, exec.Command("docker", "build", "--platform=linux/"+arch, "-t", image, dir))
	run(t, exec.Command("sh", "-c", *push+" "+image))

	for name, test := range map[string]func(*namespace){
		"Deployment":   testDeployment,
		"AddsPalisade": testAddsPalisade,
		"SlowJob":      testSlowJob,
		"BadRelease":   testBadRelease,
		"CrashLoop":    testCrashLoop,
		"LostPods":     testLostPods,
		"StatefulSet":  testStatefulSet,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(newNamespace(t, image))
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

func testSlowJob(n *namespace) {
	n.apply(withEndlessJob)
	n.kubectl("rollout", "status", "deployment/palisadectl", rolloutTimeout)
	start(n.t, n.command("exec", "deployment/palisadectl", "--", "env", "DATABASE_URL="+n.databaseURL, "service"))
	n.underLoad("jobs outlast the grace period", func() {
		// kubectl may list the pods only after the restart has begun. It must not find a new one, because it
		// fails for a container that has not started, and never ends for one that keeps running.
		pods := n.pods()
		n.kubectl("label", "pods", selectService, "release=old")
		old := n.command("logs", "--selector=release=old", "--follow", "--prefix")
		var logs testutil.Buffer
		old.Stdout = &logs
		old.Stderr = &logs
		require.NoError(n.t, old.Start())
		n.restart()
		require.NoError(n.t, old.Wait(), "%s", &logs)
		for _, pod := range pods {
			require.Regexp(n.t, pod+`\S+ locked 8\d s after the signal`, logs.String()) // of 90 s
		}
	})
}

func testBadRelease(n *namespace) {
	releaseAndUndo := func() {
		n.patch(`{template: {spec: {containers: [{name: service, command: [sh, -c, "(sleep 10; kill -ABRT 1) & exec service"]}]}}}`)
		time.Sleep(4 * time.Minute)
		n.kubectl("rollout", "undo", n.workload)
	}
	n.apply("")
	n.underLoad("bad release", releaseAndUndo)
	n.patch(`{minReadySeconds: 0}`)
	n.requireHeals("bad release without minReadySeconds", releaseAndUndo)
}

func testCrashLoop(n *namespace) {
	n.apply("")
	n.requireHeals("all pods crash until a fix", func() {
		for _, pod := range n.pods() {
			n.crash(pod, "exit 2")
		}
		time.Sleep(time.Minute)
		n.kubectl("rollout", "restart", n.workload)
	})
}

func testLostPods(n *namespace) {
	n.apply("")
	n.requireHeals("two deleted with force", func() {
		pods := n.pods()
		n.kubectl("delete", "pod", "--force", "--grace-period=0", pods[0], pods[1])
	})
	n.requireHeals("the only successor crashes", func() {
		members := n.pods()
		n.scale(4)
		n.kubectl("create", "quota", "no-new-pods", "--hard=pods=0")
		spares := slices.DeleteFunc(n.pods(), func(pod string) bool { return slices.Contains(members, pod) })
		n.crash(spares[0], "sleep 15")
		n.kubectl(append([]string{"delete", "pod"}, members...)...)
		n.kubectl("delete", "quota", "no-new-pods")
		n.kubectl("scale", n.workload, "--replicas=3")
	})
	n.requireHeals("Recreate", func() {
		n.patch(`{strategy: {type: Recreate, rollingUpdate: null}}`)
		n.kubectl("rollout", "restart", n.workload)
	})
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
	dir         string // a copy of deployDir, with the secrets
	databaseURL string
	crashed     bool // crash has been called
}

func newNamespace(t *testing.T, image string) *namespace {
	n := &namespace{t: t, name: uniqueName(), workload: "deployment/ledger", image: image}
	n.kubectl("create", "namespace", n.name)
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(output(n.command("get", "pods", "-o", "wide")))
			t.Log(output(n.command("logs", selectService, "--prefix", "--tail=50")))
		}
		n.kubectl("delete", "namespace", n.name, "--wait=false")
	})

	n.dir = t.TempDir()
	require.NoError(t, os.CopyFS(n.dir, os.DirFS(deployDir)))
	_, err := certs.Ensure(n.dir+"/secrets", certs.Request{Cluster: "ledger", Member: true, Admins: []string{"operator"}})
	require.NoError(t, err)

	password := rand.Text()
	n.kubectl("wait", "--for=create", "serviceaccount/default")
	n.kubectl("run", "postgres", "--image=postgres:17-alpine", "--env=POSTGRES_USER=ledger", "--env=POSTGRES_DB=ledger", "--env=POSTGRES_PASSWORD="+password,
		"--override-type=strategic", `--overrides={"spec": {"containers": [{"name": "postgres", "resources": `+smallResources+`}]}}`)
	n.kubectl("wait", "--for=condition=Ready", "pod/postgres", rolloutTimeout)
	n.databaseURL = "user=ledger password=" + password + " host=" + n.kubectl("get", "pod/postgres", "-o", "jsonpath={.status.podIP}")
	writeFile(t, n.dir+"/secrets/database-url", n.databaseURL)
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

// apply applies the overlay, followed by testPatches and extra, and waits for the rollout. It omits
// the Namespace, whose policy would reject the database's pod.
func (n *namespace) apply(extra string) {
	writeFile(n.t, n.dir+"/kustomization.yaml", readFile(n.t, deployDir+"/kustomization.yaml")+testPatches+extra)
	objects := parseManifests(n.t, run(n.t, exec.Command("kubectl", "kustomize", n.dir)))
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

// patch merges YAML into the workload's spec.
func (n *namespace) patch(spec string) { n.kubectl("patch", n.workload, "-p", "spec: "+spec) }

// crash ends the process of a pod as a panic does. The shell script then runs before each restart.
func (n *namespace) crash(pod, script string) {
	n.kubectl("exec", pod, "--", "sh", "-c", "echo '"+script+"' >/data/script; (sleep 1; kill -ABRT 1) >/dev/null 2>&1 &")
	n.kubectl("wait", "pod/"+pod, "--for=condition=Ready=false")
	n.crashed = true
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

// waitForPods waits until the service has count pods, none of which has restarted unless the test crashed one.
func (n *namespace) waitForPods(count int) {
	eventually(n.t, func(c *assert.CollectT) {
		restarts, err := output(n.command("get", "pods", selectService, "-o", "jsonpath={range .items[*]}{..restartCount},{end}"))
		require.NoError(c, err)
		require.Equal(c, count, strings.Count(restarts, ","))
		if !n.crashed {
			require.Equal(c, strings.Repeat("0,", count), restarts)
		}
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
		recent, err := output(n.query(`SELECT id FROM ledger WHERE written_at > now() - interval '2s'`))
		require.NoError(c, err)
		require.NotEmpty(c, recent)
	})
	require.Empty(n.t, run(n.t, n.query(`SELECT * FROM (SELECT id, token - lag(token) OVER (ORDER BY id) AS rise FROM ledger) rises WHERE rise < 0`)))
}

// seedsRun reports whether the Service's name resolves to at least three pods, all of which run. The name
// server's cache delays that, usually by up to 30 seconds.
func (n *namespace) seedsRun() bool {
	answer, _ := output(n.command("exec", "postgres", "--", "nslookup", "-type=a", "ledger."+n.name+".svc.cluster.local")) // fails without pods
	listed := regexp.MustCompile(`Name:.*\nAddress: (\S+)`).FindAllStringSubmatch(answer, -1)
	pods := n.kubectl("get", "pods", selectService, "-o", "jsonpath={range .items[*]}({.status.podIP} {..started}){end}")
	return len(listed) >= 3 && !slices.ContainsFunc(listed, func(match []string) bool { return !strings.Contains(pods, "("+match[1]+" true)") })
}

// requireHeals calls fault, which may destroy the cluster, and waits until any rollout is complete and the leader
// writes again. It fails if there is no write for maxHealSeconds while the listed pods run.
func (n *namespace) requireHeals(name string, fault func()) {
	const (
		interval = 2 * time.Second
		// writesSince returns the time, and those of the first and the last write after a given one, or 0.
		writesSince = `SELECT extract(epoch FROM now()), coalesce(min(at), 0), coalesce(max(at), 0)
			FROM (SELECT extract(epoch FROM written_at) AS at FROM ledger) writes WHERE at > %f`
	)
	poll := func(since float64) (now, first, last float64) {
		_, err := fmt.Sscanf(run(n.t, n.query(fmt.Sprintf(writesSince, since))), "%f|%f|%f", &now, &first, &last)
		require.NoError(n.t, err)
		return now, first, last
	}
	n.underLoad(name, func() {
		fault()
		var longest float64
		since, _, _ := poll(0)
		for healed := false; !healed; time.Sleep(interval) {
			rollout := n.kubectl("rollout", "status", n.workload, "--watch=false") // fails after the progress deadline
			now, first, last := poll(since)
			longest = max(longest, cmp.Or(first, now)-since)
			require.Less(n.t, longest, maxHealSeconds, name)
			if !n.seedsRun() {
				since = now
			} else if last > 0 {
				since = last
				healed = now-last < interval.Seconds() && strings.Contains(rollout, "successfully rolled out")
			}
		}
		n.t.Logf("%s: at most %.0f s without a write while the listed pods ran", name, longest)
	}, "-outage")
}

// underLoad calls change while the load program runs with flags, and returns the longest time between two grants of a key.
func (n *namespace) underLoad(name string, change func(), flags ...string) (pauseSeconds float64) {
	t := n.t
	n.waitHealthy()
	var stdout, stderr testutil.Buffer
	load := n.command(append([]string{"exec", "-i", "deployment/palisadectl", "--", "load"}, flags...)...)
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
