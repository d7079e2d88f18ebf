//go:build unix

package deploytest

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"maps"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/internal/testutil"
)

// printConfigArg makes the test binary print the member.Config of its environment. Parallel tests
// cannot set variables in their own process.
const printConfigArg = "print-config"

const podIP = "10.0.0.1"

// memberConfig holds the parts of a member.Config that depend on the pod.
type memberConfig struct {
	NodeID           coordinator.NodeID
	Peers            map[coordinator.NodeID]string
	Join             bool
	Zone             string
	MaxCloseDuration time.Duration
}

func TestMain(m *testing.M) {
	if len(os.Args) < 2 || os.Args[1] != printConfigArg {
		m.Run()
		return
	}
	cfg, err := member.ConfigFromEnv()
	if err == nil {
		err = json.NewEncoder(os.Stdout).Encode(memberConfig{cfg.NodeID, cfg.Peers, cfg.Join, cfg.Zone, cfg.MaxCloseDuration()})
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

// A secret is what cert-manager stores for a Certificate.
type secret struct {
	cert *x509.Certificate
	key  *ecdsa.PrivateKey
}

// A simulatedCluster does the work of cert-manager and the kubelet, with directories as volumes.
type simulatedCluster struct {
	manifests
	t       *testing.T
	dir     string
	secrets map[string]secret
}

// issue issues or renews a Certificate with exactly the names and usages that it requests.
func (s *simulatedCluster) issue(name string) {
	t := s.t
	spec := s.object(t, "Certificate", name).get("spec")
	duration, err := time.ParseDuration(spec.text("duration"))
	require.NoError(t, err)
	template := &x509.Certificate{
		Subject:               pkix.Name{CommonName: spec.text("commonName")},
		NotBefore:             time.Now(),
		NotAfter:              time.Now().Add(duration),
		BasicConstraintsValid: true,
		IsCA:                  spec.text("isCA") == "true",
	}
	if template.IsCA {
		template.KeyUsage = x509.KeyUsageCertSign
	}
	for _, item := range spec.list("uris") {
		uri, err := url.Parse(item.value.(string))
		require.NoError(t, err)
		template.URIs = append(template.URIs, uri)
	}
	require.Empty(t, spec.list("dnsNames"))
	for _, usage := range spec.list("usages") {
		switch usage.value {
		case "digital signature":
			template.KeyUsage |= x509.KeyUsageDigitalSignature
		case "server auth":
			template.ExtKeyUsage = append(template.ExtKeyUsage, x509.ExtKeyUsageServerAuth)
		case "client auth":
			template.ExtKeyUsage = append(template.ExtKeyUsage, x509.ExtKeyUsageClientAuth)
		default:
			t.Fatalf("unknown usage %q", usage.value)
		}
	}

	require.Equal(t, "ECDSA", spec.text("privateKey.algorithm"))
	key := s.secrets[spec.text("secretName")].key
	if key == nil || spec.text("privateKey.rotationPolicy") != "Never" {
		key, err = ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
		require.NoError(t, err)
	}
	ca := secret{template, key}
	if issuer := s.object(t, "Issuer", spec.text("issuerRef.name")); issuer.get("spec.selfSigned").value == nil {
		require.Contains(t, s.secrets, issuer.text("spec.ca.secretName"))
		ca = s.secrets[issuer.text("spec.ca.secretName")]
	}
	der, err := x509.CreateCertificate(rand.Reader, template, ca.cert, key.Public(), ca.key)
	require.NoError(t, err)
	cert, err := x509.ParseCertificate(der)
	require.NoError(t, err)
	keyDER, err := x509.MarshalECPrivateKey(key)
	require.NoError(t, err)

	s.secrets[spec.text("secretName")] = secret{cert, key}
	for file, block := range map[string]*pem.Block{
		"ca.crt":  {Type: "CERTIFICATE", Bytes: ca.cert.Raw},
		"tls.crt": {Type: "CERTIFICATE", Bytes: der},
		"tls.key": {Type: "EC PRIVATE KEY", Bytes: keyDER},
	} {
		writeFile(t, filepath.Join(s.dir, spec.text("secretName"), file), string(pem.EncodeToMemory(block)))
	}
}

// environment returns the variables of a workload's pod, with the paths of its volumes on this machine.
func (s *simulatedCluster) environment(workload node, podName string) map[string]string {
	t := s.t
	pod := workload.get("spec.template.spec")
	container := pod.get("containers.0")
	fields := map[string]string{
		"status.podIP":                         podIP,
		"metadata.namespace":                   workload.text("metadata.namespace"),
		"metadata.labels['" + zoneLabel + "']": "zone-of-" + podName,
	}
	env := map[string]string{}
	for _, source := range container.list("envFrom") {
		maps.Copy(env, s.object(t, "ConfigMap", source.text("configMapRef.name")).stringMap("data"))
	}
	for _, variable := range container.list("env") {
		value := variable.text("value")
		for name, earlier := range env {
			value = strings.ReplaceAll(value, "$("+name+")", earlier)
		}
		if field := variable.text("valueFrom.fieldRef.fieldPath"); field != "" {
			value = fields[field]
		}
		if ref := variable.get("valueFrom.secretKeyRef"); ref.value != nil {
			value = s.object(t, "Secret", ref.text("name")).stringMap("data")[ref.text("key")]
		}
		require.NotEmpty(t, value, variable.text("name"))
		env[variable.text("name")] = value
	}

	var paths []string
	for _, mount := range container.list("volumeMounts") {
		require.Empty(t, mount.text("subPath"), "the kubelet does not update such a mount")
		source := podName
		if mount.text("name") != workload.text("spec.volumeClaimTemplates.0.metadata.name") {
			source = find(t, pod.list("volumes"), "name", mount.text("name")).text("secret.secretName")
			require.Contains(t, s.secrets, source)
		}
		paths = append(paths, mount.text("mountPath")+"/", filepath.Join(s.dir, source)+"/")
	}
	return replaceValues(env, strings.NewReplacer(paths...))
}

// testPods runs the pods of the README's overlay as processes, and takes them through the runbooks.
func testPods(t *testing.T, img *image) {
	const initialMembers = 3
	s := &simulatedCluster{manifests: render(t, writeOverlay(t, "")), t: t, dir: t.TempDir(), secrets: map[string]secret{}}
	for _, name := range []string{"ledger-ca", "ledger-member", "ledger-client", "ledger-admin"} {
		s.issue(name)
	}
	set := s.object(t, "StatefulSet", "ledger")
	clients := s.object(t, "Deployment", "ledger-client")
	admin := s.object(t, "Deployment", "palisadectl")
	for _, workload := range []node{set, clients, admin} {
		security := workload.get("spec.template.spec.securityContext")
		require.Equal(t, img.user, security.text("runAsUser")+":"+security.text("fsGroup"))
	}
	grace, err := time.ParseDuration(set.text("spec.template.spec.terminationGracePeriodSeconds") + "s")
	require.NoError(t, err)

	// These names resolve only in Kubernetes. The test checks them, and then replaces them.
	service := s.object(t, "Service", set.text("spec.serviceName"))
	serviceAddr := fmt.Sprintf("%s.%s.svc:%s", service.text("metadata.name"), service.text("metadata.namespace"), service.text("spec.ports.0.port"))
	addrs := testutil.ReserveAddrs(t, initialMembers+1)
	clientEnv := func(workload node) map[string]string {
		env := s.environment(workload, "")
		require.Equal(t, serviceAddr, env["PALISADE_ENDPOINTS"])
		env["PALISADE_ENDPOINTS"] = strings.Join(addrs[:initialMembers], ",")
		return env
	}
	startMember := func(ordinal int) *process {
		podName := fmt.Sprintf("ledger-%d", ordinal)
		env := s.environment(set, podName)
		require.Contains(t, env["PALISADE_DIR"], filepath.Join(s.dir, podName), "the data directory must be on the pod's volume")
		cmd := exec.Command(os.Args[0], printConfigArg)
		cmd.Env = append(environ(env), "PALISADE_POD_NAME="+podName) // instead of the host name
		var cfg memberConfig
		require.NoError(t, json.Unmarshal([]byte(run(t, cmd)), &cfg))
		require.Equal(t, "zone-of-"+podName, cfg.Zone)
		const lastWrite = 10 * time.Second // writeTimeout in examples/service
		require.Greater(t, grace, lastWrite+cfg.MaxCloseDuration)

		var peers []string
		for id, addr := range cfg.Peers {
			require.Equal(t, fmt.Sprintf("ledger-%d.%s", id-1, serviceAddr), addr)
			peers = append(peers, fmt.Sprintf("%d=%s", id, addrs[id-1]))
		}
		require.Equal(t, "["+podIP+"]:"+service.text("spec.ports.0.port"), env["PALISADE_ADVERTISE"])
		env["PALISADE_ADVERTISE"] = "[" + strings.Replace(addrs[ordinal], ":", "]:", 1)
		delete(env, "PALISADE_SERVICE")
		env["PALISADE_PEERS"] = strings.Join(peers, ",")
		env["PALISADE_NODE_ID"] = fmt.Sprintf("%d", cfg.NodeID)
		env["PALISADE_JOIN"] = strconv.FormatBool(cfg.Join)
		return startService(t, img, env)
	}
	waitReady := func(p *process, workload node) {
		container := workload.get("spec.template.spec.containers.0")
		p.waitFor(t, container.text("livenessProbe.httpGet.path"))
		p.waitFor(t, container.text("readinessProbe.httpGet.path"))
		metrics := p.waitFor(t, s.object(t, "PodMonitor", "ledger").text("spec.podMetricsEndpoints.0.path"))
		require.Contains(t, metrics, "palisade_up 1")
	}
	palisadectl := func(workload node, args ...string) *exec.Cmd {
		return img.command(t, clientEnv(workload), append([]string{"palisadectl"}, args...)...)
	}

	t.Log("first start")
	client := startService(t, img, clientEnv(clients))
	var members []*process
	for ordinal := range initialMembers {
		members = append(members, startMember(ordinal))
	}
	for _, p := range members {
		waitReady(p, set)
	}
	waitReady(client, clients)
	run(t, palisadectl(admin, "client", "list"))
	_, err = output(palisadectl(clients, "client", "list"))
	require.ErrorContains(t, err, "exit status 4", "a client must not be an administrator")

	t.Log("renewal of the CA and the members' certificate, while the other roles keep the old CA")
	s.issue("ledger-ca")
	s.issue("ledger-member")

	t.Log("rolling update to the component join-only, in which pod 0 loses its volume")
	s.manifests = render(t, writeOverlay(t, "components: [../examples/service/kubernetes/join-only]\n"))
	set = s.object(t, "StatefulSet", "ledger")
	require.Equal(t, "true", s.environment(set, "ledger-0")["PALISADE_JOIN"])
	require.Equal(t, clients, s.object(t, "Deployment", "ledger-client"), "a client refuses PALISADE_JOIN")
	for ordinal := initialMembers - 1; ordinal >= 0; ordinal-- {
		members[ordinal].stop(t, grace)
		if ordinal == 0 {
			require.NoError(t, os.RemoveAll(filepath.Join(s.dir, "ledger-0")))
		}
		members[ordinal] = startMember(ordinal)
		waitReady(members[ordinal], set)
	}
	run(t, palisadectl(admin, "client", "list"))

	t.Log("scale up and down")
	added := startMember(initialMembers)
	run(t, palisadectl(admin, "member", "add", "4", addrs[initialMembers]))
	waitReady(added, set)
	run(t, palisadectl(admin, "member", "remove", "4"))
	added.stop(t, grace)

	eventually(t, func(c *assert.CollectT) {
		_, err := output(palisadectl(admin, "status"))
		require.NoError(c, err)
	})
	waitReady(client, clients)
	client.stop(t, grace)
}
