package repotest

import (
	"io/fs"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var (
	codeBlock   = regexp.MustCompile("(?s)```.*?```")
	codeSpan    = regexp.MustCompile("`[^`\n]*`")
	punctuation = regexp.MustCompile(`[^\w -]`)
)

// anchorOf returns the anchor that GitHub gives to a heading.
func anchorOf(heading string) string {
	words := punctuation.ReplaceAllString(strings.ToLower(heading), "")
	return strings.ReplaceAll(words, " ", "-")
}

// resolves reports whether the file exists and, unless anchor is empty, has a heading with that
// anchor.
func resolves(file, anchor string) bool {
	if anchor == "" {
		_, err := fs.Stat(repo, file)
		return err == nil
	}
	text, err := fs.ReadFile(repo, file)
	if err != nil {
		return false
	}
	prose := codeBlock.ReplaceAllString(string(text), "") // a shell comment looks like a heading
	return slices.ContainsFunc(submatches(`(?m)^#+ (.*)`, prose), func(heading string) bool {
		return anchorOf(heading) == anchor
	})
}

func TestDocs_LinksResolve(t *testing.T) {
	for name, text := range readAll(t, ".md") {
		// In code, a call of a generic function looks like a link.
		prose := codeSpan.ReplaceAllString(codeBlock.ReplaceAllString(text, ""), "")
		for _, link := range submatches(`\]\(([^):\s]+)\)`, prose) {
			file, anchor, _ := strings.Cut(link, "#")
			target := name
			if file != "" {
				target = path.Join(path.Dir(name), file)
			}
			assert.True(t, resolves(target, anchor), "%s: broken link %s", name, link)
		}
	}
}

// readTexts returns the contents of the repository's text files, by path. It omits golden files,
// which are frozen and have made-up anchors.
func readTexts(t *testing.T) map[string]string {
	const maxSize = 1 << 20 // a larger file is a build's output
	texts := map[string]string{}
	require.NoError(t, fs.WalkDir(repo, ".", func(name string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if entry.IsDir() && slices.Contains([]string{".git", "_goroot", "golden"}, entry.Name()) {
			return fs.SkipDir
		}
		info, err := entry.Info()
		if err != nil || !info.Mode().IsRegular() || info.Size() > maxSize {
			return err
		}
		data, err := fs.ReadFile(repo, name)
		if utf8.Valid(data) {
			texts[name] = string(data)
		}
		return err
	}))
	return texts
}

// Comments, error messages, scripts, alert rules and Grafana panels name a page by its path from
// the root, alone or in a URL. They name a section by its anchor, or by its heading in quotes.
func TestDocs_ReferencesResolve(t *testing.T) {
	reference := regexp.MustCompile(`(?:"([A-Z][^"]*)" in )?(docs/[\w/-]+\.md)(?:#([\w-]+))?`)
	commentBreak := regexp.MustCompile(`\n\s*(//|#) `)
	checked := 0
	for name, text := range readTexts(t) {
		if !strings.Contains(text, "docs/") {
			continue
		}
		unwrapped := commentBreak.ReplaceAllString(text, " ")
		for _, match := range reference.FindAllStringSubmatch(unwrapped, -1) {
			heading, page, anchor := match[1], match[2], match[3]
			if heading != "" {
				anchor = anchorOf(heading)
			}
			assert.True(t, resolves(page, anchor), "%s: broken reference %s", name, match[0])
			checked++
		}
	}
	require.NotZero(t, checked)
}

// pkg.go.dev can follow only a URL.
func TestDocs_PublicCommentsLinkByURL(t *testing.T) {
	publicSource := regexp.MustCompile(`^(coordinator|statemachine|token|transport)/`)
	barePath := regexp.MustCompile(`(?m)^\s*//(.* )?docs/[\w/-]+\.md`)
	for name, text := range readAll(t, ".go") {
		isHidden := strings.Contains(name, "/internal/") || strings.HasSuffix(name, "_test.go")
		if publicSource.MatchString(name) && !isHidden {
			assert.Empty(t, barePath.FindAllString(text, -1), name)
		}
	}
}
