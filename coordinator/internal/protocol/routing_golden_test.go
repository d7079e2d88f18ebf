package protocol

import (
	"fmt"
	"strings"
	"testing"

	"github.com/palisade-go/palisade/internal/testutil"
)

// If two versions disagreed on the group of a key, each could grant it.
func TestGolden_Groups(t *testing.T) {
	var text strings.Builder
	for _, key := range []string{"a", "invoice-export", "customer:{42}:billing", "{a}{b}", "{{a}}", "{}{a}", "{a", "\xff\x00", "naïve"} {
		fmt.Fprintf(&text, "%+q", key)
		for _, groups := range []int{1, 3, 4, 7, 256} {
			fmt.Fprintf(&text, " %d/%d", GroupOf(key, groups), groups)
		}
		text.WriteString("\n")
	}
	testutil.Golden(t, "groups.txt", text.String())
}
