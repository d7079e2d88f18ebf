package main

import (
	"database/sql"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/transport/certs"
)

func TestMain(m *testing.M) {
	if len(os.Args) > 1 && os.Args[1] == "-port" {
		main()
		return
	}
	testutil.UseMemoryTempDir()
	m.Run()
}

func TestGettingStarted_ContainsProgram(t *testing.T) {
	source, err := os.ReadFile("main.go")
	require.NoError(t, err)
	guide, err := os.ReadFile("../../docs/getting-started.md")
	require.NoError(t, err)
	_, program, found := strings.Cut(string(source), "package main")
	require.True(t, found)
	require.Contains(t, string(guide), program)
}

func TestGettingStarted_ThreeNodesWrite(t *testing.T) {
	testutil.Integration(t) // uses fixed ports
	self, err := os.Executable()
	require.NoError(t, err)
	dir := t.TempDir()
	_, err = certs.Ensure(filepath.Join(dir, "certs"), certs.Request{Cluster: "demo", Member: true})
	require.NoError(t, err)
	var out testutil.Buffer
	start := func(port string) {
		cmd := exec.CommandContext(t.Context(), self, "-port", port)
		cmd.Dir, cmd.Stdout, cmd.Stderr = dir, &out, &out
		require.NoError(t, cmd.Start())
		t.Cleanup(func() { _ = cmd.Wait() })
	}

	start("7401")
	require.EventuallyWithT(t, func(t *assert.CollectT) {
		assert.Regexp(t, `waiting for the cluster.*127.0.0.1:7402`, out.String())
	}, time.Minute, 50*time.Millisecond)

	start("7402")
	start("7403")
	db, err := sql.Open("sqlite", filepath.Join(dir, "data", "app.db"))
	require.NoError(t, err)
	defer db.Close()
	require.EventuallyWithT(t, func(t *assert.CollectT) {
		var nodes int
		require.NoError(t, db.QueryRow(`SELECT count(DISTINCT node) FROM transfers`).Scan(&nodes), out.String())
		assert.Equal(t, 3, nodes, out.String())
	}, time.Minute, 50*time.Millisecond)
}
