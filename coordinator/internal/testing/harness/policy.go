package harness

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/memberside/host"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/coordinator/member"
)

// PolicyFile is the path of a policy file.
type PolicyFile string

// NewPolicyFile creates a policy file. tenants is the text between the braces of its field
// "tenants". Unless it has a policy for "*", the other tenants may use every key.
func NewPolicyFile(t testing.TB, tenants string) PolicyFile {
	f := PolicyFile(filepath.Join(t.TempDir(), "policies.json"))
	f.Write(t, tenants)
	return f
}

// Option gives the file to all members.
func (f PolicyFile) Option() locktest.Option {
	return locktest.WithConfig(func(_ int, cfg *member.Config) { cfg.PolicyFile = string(f) })
}

// Write replaces the contents atomically.
func (f PolicyFile) Write(t testing.TB, tenants string) {
	const allowOthers = `"*": {"lock": [""]}`
	switch {
	case tenants == "":
		tenants = allowOthers
	case !strings.Contains(tenants, `"*"`):
		tenants += ", " + allowOthers
	}
	temporary := string(f) + ".new"
	require.NoError(t, os.WriteFile(temporary, []byte(`{"tenants": {`+tenants+`}}`), 0o600))
	require.NoError(t, os.Rename(temporary, string(f)))
}

// Set is like Write, but also waits until the members have reloaded the file. It needs virtual
// time.
func (f PolicyFile) Set(t testing.TB, tenants string) {
	f.Write(t, tenants)
	time.Sleep(host.PolicyReloadInterval + time.Millisecond)
}
