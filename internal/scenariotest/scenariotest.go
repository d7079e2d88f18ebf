// Package scenariotest runs protocol scenarios written as
// [github.com/cockroachdb/datadriven] test files.
//
// The only directive is "run". Its input has one command per line, in a syntax
// defined by the package under test:
//
//	run
//	COMMAND
//	COMMAND
//	----
//	EXPECTED OUTPUT
//
// To update the expected output, run the test with -rewrite and review the diff.
package scenariotest

import (
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/datadriven"
	"github.com/stretchr/testify/require"
)

// Handler executes one input line and returns its newline-terminated output, if
// any.
type Handler func(line string) string

// Run runs each testdata/*.txt file as a subtest with a new Handler.
func Run(t *testing.T, newHandler func(*testing.T) Handler) {
	files, err := filepath.Glob(filepath.Join("testdata", "*.txt"))
	require.NoError(t, err)
	require.NotEmpty(t, files)
	for _, file := range files {
		t.Run(strings.TrimSuffix(filepath.Base(file), ".txt"), func(t *testing.T) {
			handle := newHandler(t)
			datadriven.RunTest(t, file, func(t *testing.T, d *datadriven.TestData) string {
				if d.Cmd != "run" {
					d.Fatalf(t, "unknown directive %q", d.Cmd)
				}
				var out strings.Builder
				for line := range strings.SplitSeq(d.Input, "\n") {
					out.WriteString(handle(line))
				}
				return out.String()
			})
		})
	}
}

// Command is a verb followed by positional arguments and name=value options.
// Its methods fail the test if a value is malformed.
type Command struct {
	Verb string

	t       testing.TB
	args    []string
	options map[string]string
	unused  map[string]bool // arguments and option names not yet read
}

// Parse parses a command. The test fails if an argument or option is never read,
// so that a typo cannot silently select a default.
func Parse(t testing.TB, line string) *Command {
	verb, args, err := datadriven.ParseLine(line)
	require.NoError(t, err)
	c := &Command{Verb: verb, t: t, options: map[string]string{}, unused: map[string]bool{}}
	for _, arg := range args {
		c.unused[arg.Key] = true
		if len(arg.Vals) == 0 {
			c.args = append(c.args, arg.Key)
			continue
		}
		require.NotContains(t, c.options, arg.Key, "duplicate option in %q", line)
		c.options[arg.Key] = arg.Vals[0]
	}
	t.Cleanup(func() { require.Empty(t, c.unused, "unused arguments in %q", line) })
	return c
}

// Args returns all positional arguments.
func (c *Command) Args() []string {
	for _, arg := range c.args {
		delete(c.unused, arg)
	}
	return c.args
}

// Arg returns positional argument i, or "" if there is none.
func (c *Command) Arg(i int) string {
	if i >= len(c.args) {
		return ""
	}
	delete(c.unused, c.args[i])
	return c.args[i]
}

// UintArg returns positional argument i as a number.
func (c *Command) UintArg(i int) uint64 {
	n, err := strconv.ParseUint(c.Arg(i), 10, 64)
	require.NoError(c.t, err)
	return n
}

// Flag reports whether name is among the positional arguments.
func (c *Command) Flag(name string) bool {
	found := slices.Contains(c.args, name)
	if found {
		delete(c.unused, name)
	}
	return found
}

// Option returns the value of an option, or "" if it is absent.
func (c *Command) Option(name string) string {
	value, found := c.options[name]
	if found {
		delete(c.unused, name)
	}
	return value
}

// Duration returns an option as a duration, or def if it is absent.
func (c *Command) Duration(name string, def time.Duration) time.Duration {
	value := c.Option(name)
	if value == "" {
		return def
	}
	d, err := time.ParseDuration(value)
	require.NoError(c.t, err)
	return d
}

// Uint returns an option as a number, or def if it is absent.
func (c *Command) Uint(name string, def uint64) uint64 {
	value := c.Option(name)
	if value == "" {
		return def
	}
	n, err := strconv.ParseUint(value, 10, 64)
	require.NoError(c.t, err)
	return n
}
