package protocol

import (
	"fmt"
	"strings"
	"testing"

	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/statemachine"
)

// A watcher computes the digest of the key that it last saw, and a member compares it with its own.
// If their versions computed different digests, the member would answer at once, and the watcher
// would ask again without end.
func TestGolden_KeyDigests(t *testing.T) {
	var text strings.Builder
	for _, test := range []struct {
		name string
		key  statemachine.KeySummary
	}{
		{"free", statemachine.KeySummary{}},
		{"held", statemachine.KeySummary{Holders: []statemachine.Holder{{Token: 300}}}},
		{"delayed", statemachine.KeySummary{Holders: []statemachine.Holder{{Token: 300, Delay: 1}}}},
		{"revoked", statemachine.KeySummary{Holders: []statemachine.Holder{{Token: 300, Revoked: true}}}},
		{"shared", statemachine.KeySummary{Holders: []statemachine.Holder{{Token: 300}, {Token: 301}}, Unlisted: 200}},
	} {
		fmt.Fprintf(&text, "%s: %016x\n", test.name, Key{KeySummary: test.key}.Digest())
	}
	testutil.Golden(t, fmt.Sprintf("key-digests-v%d.txt", Version), text.String())
}
