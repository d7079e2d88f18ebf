//go:build unix

package e2e

import (
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/token"
)

// Tests in virtual time replace the clock from which tokens start. This one uses the real clock.
func TestTokens_ContinueAfterAllDirectoriesAreWiped(t *testing.T) {
	integration(t)
	c := newCluster(t)
	var previous token.Token
	for range 2 {
		c.start(c.ids...)
		tok := c.token(1, "Acquire", "key")
		t.Log("token", tok)
		require.Greater(t, tok, previous)
		previous = tok
		for _, id := range c.ids {
			c.kill(id)
			require.NoError(t, os.RemoveAll(c.dataDir(id)))
		}
	}
}
