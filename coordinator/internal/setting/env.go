package setting

import (
	"errors"
	"math"
	"os"
	"regexp"
	"strconv"
	"strings"
	"time"
	"unicode"
)

// Env parses settings from text. Its methods return the zero value for a setting that is not set,
// and for a malformed one, which they add to the problems.
type Env struct {
	Checker
	lookup   func(Setting) string
	reported map[Setting]bool // the settings for which String has added a problem
}

// NewEnv returns an Env that takes values from lookup, and names settings with name.
func NewEnv(lookup, name func(Setting) string) *Env {
	return &Env{Checker: Checker{name: name}, lookup: lookup, reported: map[Setting]bool{}}
}

// Environment returns an Env for the environment variables of this process.
func Environment() *Env {
	return NewEnv(
		func(s Setting) string { return os.Getenv(s.Variable) },
		func(s Setting) string { return s.Variable },
	)
}

// Raw returns the value without surrounding white space, such as the line break at the end of a
// Kubernetes Secret.
func (e *Env) Raw(s Setting) string { return strings.TrimSpace(e.lookup(s)) }

// String is like Raw, but adds a problem if the value has a comment or quotes. It then returns the
// value without them, so that no other check reports the same mistake.
func (e *Env) String(s Setting) string {
	value, removed := CutShellSyntax(e.lookup(s))
	if removed != "" && !e.reported[s] {
		e.reported[s] = true
		// The value is not shown, because it may be a private key.
		e.Addf("%v has %s, which no shell has removed: set it to the value alone", s, removed)
	}
	return value
}

// Path is like String, but accepts any name of a file that exists.
func (e *Env) Path(s Setting) string {
	if _, err := os.Stat(e.Raw(s)); err == nil {
		return e.Raw(s)
	}
	return e.String(s)
}

var (
	comment = regexp.MustCompile(`\s#.*|^#(\s.*)?$`)
	quotes  = regexp.MustCompile(`(?s)^["'“‘](.*)["'”’]$`)
)

// CutShellSyntax returns text without comments, enclosing quotes and surrounding white space. It
// also describes the comments and quotes, or returns "" if there were none.
//
// A shell removes both from an assignment. In an env file, Docker keeps both as part of the value,
// and systemd keeps a comment.
func CutShellSyntax(text string) (value, removed string) {
	var found []string
	if comment.MatchString(text) {
		found = append(found, "a comment")
	}
	value = strings.TrimSpace(comment.ReplaceAllString(text, ""))
	if match := quotes.FindStringSubmatch(value); match != nil {
		found = append(found, "quotes")
		value = match[1]
	}
	return value, strings.Join(found, " and ")
}

// IsSet reports whether s has a value that is not empty.
func (e *Env) IsSet(s Setting) bool { return e.Raw(s) != "" }

// NamesOfSet returns the names of those settings that are set.
func (e *Env) NamesOfSet(settings ...Setting) []string {
	var names []string
	for _, s := range settings {
		if e.IsSet(s) {
			names = append(names, e.Name(s))
		}
	}
	return names
}

// List returns the elements of a list that is separated by commas or line breaks. It omits empty
// ones.
func (e *Env) List(s Setting) []string {
	var list []string
	for element := range strings.FieldsFuncSeq(e.String(s), func(r rune) bool { return r == ',' || r == '\n' }) {
		if element = strings.TrimSpace(element); element != "" {
			list = append(list, element)
		}
	}
	return list
}

// parse converts the value of s. want completes the phrase "must be".
func (e *Env) parse[T any](s Setting, want string, convert func(string) (T, error)) T {
	var zero T
	if e.String(s) == "" {
		return zero
	}
	value, err := convert(e.String(s))
	if err != nil {
		e.Rejectf(s, "%v is %.64q: must be %s", s, e.String(s), want)
		return zero
	}
	return value
}

// parseNonzero is like parse, but rejects zero. In a field, zero selects the default. Whoever sets
// a variable to 0 more likely means "none" or "no limit", and would not notice the default.
func (e *Env) parseNonzero[T comparable](s Setting, want string, convert func(string) (T, error)) T {
	var zero T
	value := e.parse(s, want, convert)
	if value == zero && e.String(s) != "" && e.Known(s) {
		e.Rejectf(s, "%v is %.64q: must be positive; unset it to use the default", s, e.String(s))
	}
	return value
}

// Bool parses true or false, in the forms that strconv.ParseBool accepts.
func (e *Env) Bool(s Setting) bool { return e.parse(s, "true or false", strconv.ParseBool) }

// Int parses a decimal number.
func (e *Env) Int(s Setting) int { return e.parse(s, "a whole number", strconv.Atoi) }

// NonzeroInt parses a decimal number other than 0.
func (e *Env) NonzeroInt(s Setting) int { return e.parseNonzero(s, "a whole number", strconv.Atoi) }

// Duration parses a duration other than 0.
func (e *Env) Duration(s Setting) time.Duration {
	return e.parseNonzero(s, "a duration with a unit, such as 500ms, 15s or 1m", time.ParseDuration)
}

// Bytes parses a size other than 0, such as 1048576, 512Mi or 1GiB.
func (e *Env) Bytes(s Setting) int {
	return e.parseNonzero(s, "a size with KiB, MiB or GiB, or at least 65536 bytes", parseBytes)
}

// minPlainBytes is the smallest size that needs no unit. Whoever writes 512 means MiB, and a limit
// of 512 bytes would fail every request.
const minPlainBytes = 64 << 10

var byteUnits = map[string]int{
	"":   1,
	"Ki": 1 << 10, "KiB": 1 << 10,
	"Mi": 1 << 20, "MiB": 1 << 20,
	"Gi": 1 << 30, "GiB": 1 << 30,
}

func parseBytes(text string) (int, error) {
	digits := strings.TrimRightFunc(text, unicode.IsLetter)
	unit, ok := byteUnits[text[len(digits):]]
	n, err := strconv.Atoi(strings.TrimSpace(digits))
	if !ok || err != nil || n < 0 || n > math.MaxInt/unit {
		return 0, errors.New("invalid size")
	}
	if unit == 1 && n < minPlainBytes {
		return 0, errors.New("missing unit")
	}
	return n * unit, nil
}
