//go:build unix

package deploytest

import (
	"encoding/json"
	"fmt"
	"net/url"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/testutil"
)

type composeService struct {
	Build               struct{ Context, Dockerfile string }
	Entrypoint, Command []string
	Environment         map[string]string
	Healthcheck         struct{ Test []string }
	Ports               []struct {
		HostIP string `json:"host_ip"`
		Target int
	}
	Volumes         []struct{ Source, Target string }
	DependsOn       map[string]struct{ Condition string } `json:"depends_on"`
	StopGracePeriod string                                `json:"stop_grace_period"`
}

// testCompose runs the services of compose.yaml as processes, with directories as volumes and
// loopback addresses as host names.
func testCompose(t *testing.T, img *image) {
	var project struct{ Services map[string]composeService }
	config := run(t, exec.Command("docker-compose", "-f", serviceDir+"/compose.yaml", "--profile", "*", "config", "--format", "json"))
	require.NoError(t, json.Unmarshal([]byte(config), &project))
	members := []string{"member-1", "member-2", "member-3"}
	addrs := testutil.ReserveAddrs(t, len(members))
	volumes := t.TempDir()

	// localize returns a service's environment and command line for this machine.
	localize := func(name string) (env map[string]string, args []string) {
		require.Contains(t, project.Services, name)
		service := project.Services[name]
		require.FileExists(t, filepath.Join(service.Build.Context, ".dockerignore"))
		require.FileExists(t, filepath.Join(service.Build.Context, service.Build.Dockerfile))
		var pairs []string
		for i, host := range members {
			pairs = append(pairs, host+":7400", addrs[i])
		}
		for _, volume := range service.Volumes {
			require.Equal(t, img.user, img.owners[volume.Target], "the image's user must own %s", volume.Target)
			pairs = append(pairs, volume.Target, filepath.Join(volumes, volume.Source))
		}
		replacer := strings.NewReplacer(pairs...)
		for _, arg := range slices.Concat(service.Entrypoint, service.Command) {
			args = append(args, replacer.Replace(arg))
		}
		return replaceValues(service.Environment, replacer), args
	}

	env, args := localize("certs")
	run(t, img.command(t, env, args...))
	run(t, img.command(t, env, args...)) // as at the second "docker compose up"

	database := project.Services["postgres"].Environment
	databaseURL := fmt.Sprintf("postgres://%s:%s@postgres:5432/%s?", database["POSTGRES_USER"], database["POSTGRES_PASSWORD"], database["POSTGRES_DB"])
	processes := map[string]*process{}
	for _, name := range append([]string{"client"}, members...) {
		service := project.Services[name]
		env, _ := localize(name)
		require.Contains(t, env["DATABASE_URL"], databaseURL)
		require.Equal(t, "service_completed_successfully", service.DependsOn["certs"].Condition)
		require.Equal(t, "127.0.0.1", service.Ports[0].HostIP, "the dashboard has no authentication")
		require.Contains(t, img.ports, fmt.Sprint(service.Ports[0].Target))
		if name != "client" {
			require.Contains(t, env["PALISADE_DIR"], volumes, "the data directory must be on a volume")
		}
		processes[name] = startService(t, img, env)
	}
	for name, p := range processes {
		service := project.Services[name]
		check, err := url.Parse(service.Healthcheck.Test[len(service.Healthcheck.Test)-1])
		require.NoError(t, err)
		require.Equal(t, fmt.Sprint(service.Ports[0].Target), check.Port())
		p.waitFor(t, check.Path)
	}

	env, args = localize("palisadectl")
	eventually(t, func(c *assert.CollectT) {
		_, err := output(img.command(t, env, args...))
		require.NoError(c, err)
	})
	run(t, img.command(t, env, "palisadectl", "client", "list")) // needs an administrator

	grace, err := time.ParseDuration(project.Services["client"].StopGracePeriod)
	require.NoError(t, err)
	processes["client"].stop(t, grace)
}
