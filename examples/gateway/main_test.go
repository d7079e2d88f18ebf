package main

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestGateway(t *testing.T) {
	var out strings.Builder
	require.NoError(t, run(t.Context(), &out))
	require.Equal(t, `gateway started
  read:        200 OK ""
  stale write: 412 Precondition Failed (stale token)
  high token:  400 Bad Request (invalid token)
  append:      200 OK "hello"
  retry:       200 OK "hello" (replayed)
gateway restarted
  stale write: 412 Precondition Failed (stale token)
  retry:       200 OK "hello" (replayed)
  read:        200 OK "hello"
`, out.String())
}
