package syscallfault

import (
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

// Repeated sampling must produce every possible result and no others.
func TestImage_UnsyncedChangesSurviveInPart(t *testing.T) {
	m := NewImage()
	apply := func(o Operation) { require.NoError(t, m.Apply(o)) }
	apply(Operation{Kind: Open, Path: "log", FD: 7, Flags: syscall.O_CREAT})
	apply(Operation{Kind: Open, Path: ".", FD: 8})
	apply(Operation{Kind: Sync, FD: 8})
	apply(Operation{Kind: Write, FD: 7, Data: []byte("ab")})
	apply(Operation{Kind: Write, FD: 7, Offset: 2, Data: []byte("c")})
	require.True(t, m.Persists(Operation{Kind: Sync, FD: 7}))
	require.False(t, m.Persists(Operation{Kind: Sync, FD: 8}))
	apply(Operation{Kind: Symlink, Path: "first", To: "log"})
	apply(Operation{Kind: Rename, Path: "first", To: "second"})

	const seed = 1
	// What each of the two writes can leave.
	first := []string{"ab", "a\x00", "a\xa5", "\x00\x00", "\xa5\xa5"}
	second := []string{"c", "\x00", "\xa5"}
	after := func(starts ...string) []string {
		contents := append([]string{"", "a"}, first...)
		for _, start := range starts {
			for _, end := range second {
				contents = append(contents, start+end)
			}
		}
		return contents
	}
	for survival, want := range map[Survival][]string{Prefix: after("ab"), Scattered: after(first...)} {
		random := rand.New(rand.NewPCG(seed, 0))
		contents, names := map[string]bool{}, map[string]bool{}
		for range 20_000 { // some contents are too rare to look for on disk
			contents[string(m.open[7].content(survival, random))] = true
		}
		for range 25 {
			dir := filepath.Join(t.TempDir(), "image")
			require.NoError(t, m.Materialize(dir, survival, random))
			content, err := os.ReadFile(filepath.Join(dir, "log"))
			require.NoError(t, err)
			contents[string(content)] = true
			name := ""
			for _, n := range []string{"first", "second"} {
				if _, err := os.Lstat(filepath.Join(dir, n)); err == nil {
					require.Empty(t, name, "rename was not atomic")
					name = n
				}
			}
			names[name] = true
		}
		require.ElementsMatch(t, want, slices.Collect(maps.Keys(contents)), "%v", survival)
		require.ElementsMatch(t, []string{"", "first", "second"}, slices.Collect(maps.Keys(names)), "%v", survival)
	}
}

func TestImage_RejectsInvalidRename(t *testing.T) {
	m := NewImage()
	require.NoError(t, m.Apply(Operation{Kind: Mkdir, Path: "a"}))
	require.NoError(t, m.Apply(Operation{Kind: Open, Path: "a/b", FD: 7, Flags: syscall.O_CREAT}))
	require.ErrorContains(t, m.Apply(Operation{Kind: Rename, Path: "a/b", To: "b"}), "not supported")
	require.ErrorIs(t, m.Apply(Operation{Kind: Rename, Path: "a/c", To: "a/d"}), syscall.ENOENT)
}
