package main

import (
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.yaml.in/yaml/v3"

	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/internal/testutil"
)

func TestMain(m *testing.M) {
	testutil.UseMemoryTempDir()
	m.Run()
}

func TestWorker_Shutdown(t *testing.T) {
	for _, tt := range []struct {
		name, step, drain  string
		wantErr            error
		wantLog, rejectLog string
		client             bool
	}{
		{"step finishes", "200ms", "1m", nil, "lock released", "step aborted", false},
		{"client", "200ms", "1m", nil, "lock released", "step aborted", true},
		{"drain times out", "1h", "1ms", context.DeadlineExceeded, "step aborted", "lock released", false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			addrs := testutil.ReserveAddrs(t, 2)
			parse := func(args ...string) config {
				cfg, err := parseConfig(append(args, "-insecure", "-http", addrs[1], "-step", tt.step, "-drain", tt.drain), "")
				require.NoError(t, err)
				return cfg
			}
			cfg := parse("-dir", t.TempDir(), "-node", "1", "-peers", "1="+addrs[0])
			cfg.node.ElectionTimeout = member.DefaultSingleNodeElectionTimeout // shortens the first election
			if tt.client {
				member, err := start(t.Context(), cfg)
				require.NoError(t, err)
				defer member.Close()
				cfg = parse("-seeds", addrs[0])
			}
			var logged testutil.Buffer
			cfg.node.Logger = slog.New(slog.NewTextHandler(&logged, nil))
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			done := make(chan error, 1)
			go func() { done <- run(ctx, cfg) }()

			healthy := func(probe string) bool {
				resp, err := http.Get("http://" + cfg.httpAddr + probe)
				if err != nil {
					return false
				}
				defer resp.Body.Close()
				return resp.StatusCode == http.StatusOK
			}
			require.Eventually(t, func() bool {
				return healthy("/livez") && healthy("/readyz") && strings.Contains(logged.String(), "step started")
			}, time.Minute, 10*time.Millisecond)

			cancel()
			require.ErrorIs(t, <-done, tt.wantErr)
			require.Contains(t, logged.String(), tt.wantLog)
			require.NotContains(t, logged.String(), tt.rejectLog)
		})
	}
}

// loadSpec parses a manifest and returns a function that looks up a dotted path
// in its spec, or in a ConfigMap's data.
func loadSpec(t *testing.T, name string) func(string) any {
	data, err := os.ReadFile(filepath.Join("manifests", name+".yaml"))
	require.NoError(t, err)
	var manifest map[string]any
	require.NoError(t, yaml.Unmarshal(data, &manifest))
	return func(fields string) any {
		value := manifest["spec"]
		if value == nil {
			value = manifest["data"]
		}
		for field := range strings.SplitSeq(fields, ".") {
			if i, err := strconv.Atoi(field); err == nil {
				value = value.([]any)[i]
			} else {
				value = value.(map[string]any)[field]
			}
			require.NotNil(t, value, "%s has no %s", name, fields)
		}
		return value
	}
}

// checkPod checks the settings that members and clients share, and returns the
// configuration from the pod's arguments.
func checkPod(t *testing.T, spec func(string) any, tlsMount, httpPort string) config {
	container := func(fields string) any { return spec("template.spec.containers.0." + fields) }
	var args []string
	for _, arg := range container("args").([]any) {
		args = append(args, arg.(string))
	}
	cfg, err := parseConfig(args, "worker-0")
	require.NoError(t, err)

	grace := time.Duration(spec("template.spec.terminationGracePeriodSeconds").(int)) * time.Second
	require.Greater(t, grace, cfg.drainTimeout+cfg.node.MaxCloseDuration())
	require.Equal(t, container(tlsMount+".mountPath"), filepath.Dir(cfg.node.TLS.CAFile))
	require.Equal(t, fmt.Sprintf(":%v", container(httpPort+".containerPort")), cfg.httpAddr)
	require.Equal(t, "/livez", container("livenessProbe.httpGet.path"))
	require.Equal(t, "/readyz", container("readinessProbe.httpGet.path"))
	require.Equal(t, spec("template.metadata.labels"), spec("selector.matchLabels"))
	return cfg
}

func TestManifests_MatchProgram(t *testing.T) {
	set, deployment, service := loadSpec(t, "statefulset"), loadSpec(t, "deployment"), loadSpec(t, "service")
	policy, budget := loadSpec(t, "networkpolicy"), loadSpec(t, "poddisruptionbudget")
	container := func(fields string) any { return set("template.spec.containers.0." + fields) }
	require.Equal(t, "worker", container("envFrom.0.configMapRef.name"))
	for _, name := range []string{"GROUPS", "REPLICAS", "MAX_TTL"} {
		t.Setenv("PALISADE_"+name, loadSpec(t, "configmap")("PALISADE_"+name).(string))
	}
	cfg, client := checkPod(t, set, "volumeMounts.1", "ports.1"), checkPod(t, deployment, "volumeMounts.0", "ports.0")

	require.Equal(t, cfg.node.Cluster, client.node.Cluster)
	require.Equal(t, []string{fmt.Sprintf("%v:%v", set("serviceName"), service("ports.0.port"))}, client.seeds)
	require.Equal(t, "/tls/member.pem", cfg.node.TLS.CertFile)
	require.Equal(t, "/tls/client.pem", client.node.TLS.CertFile)
	require.Equal(t, deployment("template.metadata.labels"), policy("ingress.0.from.1.podSelector.matchLabels"))
	for _, field := range []string{"template.metadata.labels.app", "template.spec.volumes.0.secret.secretName"} {
		require.NotEqual(t, set(field), deployment(field))
	}

	require.Equal(t, time.Minute, cfg.node.MaxTTL)
	require.False(t, cfg.node.Join, "the first deployment must bootstrap")
	require.Equal(t, set("replicas"), len(cfg.node.Peers))
	require.Equal(t, container("volumeMounts.0.mountPath"), filepath.Dir(cfg.node.Dir))
	require.Equal(t, "/livez", container("startupProbe.httpGet.path"))
	require.Equal(t, 1, budget("maxUnavailable"))

	// Bootstrap requires the nodes to reach each other before any pod is ready.
	require.Equal(t, "Parallel", set("podManagementPolicy"))
	require.Equal(t, "None", service("clusterIP"))
	require.Equal(t, true, service("publishNotReadyAddresses"))

	for _, port := range []any{
		container("ports.0.containerPort"), service("ports.0.port"),
		policy("ingress.0.ports.0.port"), policy("egress.0.ports.0.port"),
	} {
		require.Equal(t, fmt.Sprintf("worker-0.%v:%v", set("serviceName"), port), cfg.node.Peers[cfg.node.NodeID])
	}
	require.Equal(t, container("ports.1.containerPort"), policy("ingress.1.ports.0.port"))
	for _, selector := range []any{
		service("selector"), budget("selector.matchLabels"), policy("podSelector.matchLabels"),
		policy("ingress.0.from.0.podSelector.matchLabels"), policy("egress.0.to.0.podSelector.matchLabels"),
	} {
		require.Equal(t, set("template.metadata.labels"), selector)
	}
}
