package main

import (
	"bytes"
	"io"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/statemachine"
)

// readToken runs "lock token -".
func readToken(stdin io.Reader) (string, error) {
	var out strings.Builder
	root := (&cli{stdout: &out, stderr: io.Discard}).rootCommand()
	root.SetIn(stdin)
	root.SetArgs([]string{"lock", "token", "-"})
	err := root.Execute()
	return out.String(), err
}

func TestStdin_ReadsHandleAsSaved(t *testing.T) {
	longest := coordinator.NewHandle(strings.Repeat("k", statemachine.MaxKeyBytes), 42, "secret")
	for name, data := range testutil.SavedForms(string(longest) + "\n") {
		out, err := readToken(bytes.NewReader(data))
		require.NoError(t, err, name)
		require.Equal(t, "42\n", out, name)
	}
}

func TestStdin_HasLimit(t *testing.T) {
	const size, wantUnread = 1 << 20, 1 << 19
	stdin := strings.NewReader(strings.Repeat("x", size))
	_, err := readToken(stdin)
	require.ErrorContains(t, err, "HANDLE is malformed")
	require.Greater(t, stdin.Len(), wantUnread)

	stdin = strings.NewReader(strings.Repeat("x", size))
	require.ErrorContains(t, (&cli{stderr: io.Discard}).confirm(t.Context(), stdin), "not confirmed")
	require.Greater(t, stdin.Len(), wantUnread)
}

func TestErrors_OmitMostOfLongArgument(t *testing.T) {
	newTestCluster(t)
	long := strings.Repeat("x", 120_000)
	for _, line := range []string{
		"LONG", "--LONG", "status -o LONG", "status --command-timeout LONG", "status --cert LONG", "status --endpoints LONG",
		"status --cluster LONG", "status --member-names LONG", "certs --clients LONG", "certs --member --cluster LONG",
		"certs --member --cluster a --dir LONG", "member remove LONG", "member resize LONG",
		"lock inspect LONG", "lock revoke key LONG --reason test", "lock revoke --tenant LONG --reason test",
	} {
		var out strings.Builder
		args := strings.Fields(strings.ReplaceAll(line, "LONG", long))
		require.NotZero(t, execute(t.Context(), args, &out, &out).code, line)
		require.Less(t, out.Len(), 1000, line)
	}
}
