package main

import (
	"crypto/rand"
	"database/sql"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/testutil"
)

func TestMain(m *testing.M) {
	if len(os.Args) > 1 && os.Args[1] == "run-main" {
		main()
		return
	}
	testutil.UseMemoryTempDir()
	m.Run()
}

func TestReadme_GuidesContainPrograms(t *testing.T) {
	for file, page := range map[string]string{"main.go": "start/getting-started.md", "routing/main.go": "guides/routing.md"} {
		source, err := os.ReadFile(file)
		require.NoError(t, err)
		guide, err := os.ReadFile("../../docs/" + page)
		require.NoError(t, err)
		_, program, found := strings.Cut(string(source), "package main")
		require.True(t, found)
		require.Contains(t, string(guide), program, page)
	}
}

// openDatabase returns a database, its connection string, and the name of its default schema, which
// does not exist yet.
func openDatabase(t *testing.T) (db *sql.DB, database, schema string) {
	testutil.Integration(t)
	database = os.Getenv("PALISADE_POSTGRES")
	if database == "" && os.Getenv("CI") == "" {
		t.Skip("needs the connection string of a PostgreSQL server in PALISADE_POSTGRES")
	}
	schema = "readme_" + strings.ToLower(rand.Text())
	t.Setenv("PGOPTIONS", "-c search_path="+schema)
	db, err := sql.Open("pgx", database)
	require.NoError(t, err)
	t.Cleanup(func() {
		_, err := db.Exec("DROP SCHEMA IF EXISTS " + schema + " CASCADE")
		assert.NoError(t, err)
		assert.NoError(t, db.Close())
	})
	return db, database, schema
}

func TestGettingStarted_WritesAndStops(t *testing.T) {
	db, database, schema := openDatabase(t)
	self, err := os.Executable()
	require.NoError(t, err)

	var out testutil.Buffer
	cmd := exec.CommandContext(t.Context(), self, "run-main")
	cmd.Env = []string{"DATABASE_URL=" + database, "PGOPTIONS=-c search_path=" + schema, "TMPDIR=" + t.TempDir(), "PALISADE_DEVELOPMENT=true"}
	cmd.Stderr = &out
	require.NoError(t, cmd.Start())
	awaitLog := func(text string) {
		require.EventuallyWithT(t, func(t *assert.CollectT) { assert.Contains(t, out.String(), text) }, time.Minute, 50*time.Millisecond)
	}
	readiness := func() int {
		response, err := http.Get("http://localhost:8080/readyz")
		require.NoError(t, err)
		defer response.Body.Close()
		return response.StatusCode
	}

	// The schema is missing, which must stop a rollout, but must not end the process.
	testutil.Poll(t, "two failures", func() bool { return strings.Count(out.String(), "work stopped") >= 2 })
	require.Equal(t, http.StatusServiceUnavailable, readiness())
	_, err = db.Exec("CREATE SCHEMA " + schema)
	require.NoError(t, err)
	awaitLog("added an entry")
	testutil.Poll(t, "readiness", func() bool { return readiness() == http.StatusOK })

	_, err = db.Exec("ALTER TABLE " + schema + ".entries RENAME number TO other")
	require.NoError(t, err)
	awaitLog(`column "number" does not exist`)
	require.Equal(t, http.StatusOK, readiness(), "after a later failure")
	require.NoError(t, cmd.Process.Signal(syscall.SIGTERM))
	require.NoError(t, cmd.Wait(), out.String())

	var fenced string
	require.NoError(t, db.QueryRow("SELECT resource FROM "+schema+".palisade_fence").Scan(&fenced))
	require.Equal(t, "entries", fenced)
}
