package main

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"regexp"
	"strconv"
	"strings"
	"text/tabwriter"
	"time"
	"unicode/utf16"
	"unicode/utf8"
)

// print writes value as JSON, or calls render to write a table.
func (c *cli) print(value any, render func(table)) error {
	out := bufio.NewWriter(c.stdout) // Flush reports any write error
	if c.output == "json" {
		text, err := json.MarshalIndent(value, "", "  ")
		if err != nil {
			return err
		}
		fmt.Fprintln(out, escape(string(text)))
	} else {
		w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
		render(table{w})
		w.Flush()
	}
	return out.Flush()
}

// logf writes a line to standard error.
func (c *cli) logf(format string, args ...any) {
	fmt.Fprintln(c.stderr, escape(fmt.Sprintf(format, args...)))
}

// abbreviate omits the middle of each very long line of an error. Such a line quotes an argument or
// a variable that is far too long, as the errors of packages cobra and os do. Its ends name the
// problem and the remedy.
func abbreviate(message string) string {
	const (
		maxLineBytes = 4096
		keptBytes    = 200 // at each end
	)
	lines := strings.Split(message, "\n")
	for i, line := range lines {
		if len(line) > maxLineBytes {
			ends := line[:keptBytes] + "…" + line[len(line)-keptBytes:]
			lines[i] = strings.ToValidUTF8(ends, "")
		}
	}
	return strings.Join(lines, "\n")
}

// escape replaces unprintable characters, except newlines, with JSON escapes. Package
// json leaves DEL, C1 controls and bidirectional overrides in its output. It also leaves the
// replacement character that stands for invalid UTF-8.
func escape(s string) string {
	var b strings.Builder
	for _, r := range s {
		if r == '\n' || strconv.IsPrint(r) && r != utf8.RuneError {
			b.WriteRune(r)
			continue
		}
		for _, unit := range utf16.AppendRune(nil, r) {
			fmt.Fprintf(&b, `\u%04x`, unit)
		}
	}
	return b.String()
}

type table struct{ w io.Writer }

// row writes one row. An empty row separates two tables. Cells can come from any client,
// so those that are ambiguous or unsafe for a terminal are quoted as Go strings.
func (t table) row(cells ...any) {
	texts := make([]string, len(cells))
	for i, cell := range cells {
		s := fmt.Sprint(cell)
		if at, ok := cell.(time.Time); ok {
			s = at.UTC().Format(time.RFC3339)
		}
		switch {
		case s == "":
			s = "-"
		case needsQuotes(s):
			s = strconv.Quote(s)
		}
		texts[i] = s
	}
	fmt.Fprintln(t.w, strings.Join(texts, "\t"))
}

// needsQuotes reports whether a table quotes the cell s.
func needsQuotes(s string) bool {
	ambiguous := s == "-" || strings.HasPrefix(s, `"`) || s != strings.TrimSpace(s)
	unprintable := !utf8.ValidString(s) || strings.ContainsFunc(s, func(r rune) bool { return !strconv.IsPrint(r) })
	return ambiguous || unprintable
}

// These widths of a last column keep status within 100 columns, unless the members have long names.
const (
	fieldWidth  = 80 // after a label
	reasonWidth = 60 // after several columns
)

// wordPattern treats a command in backquotes as one word, so that it can be copied.
var wordPattern = regexp.MustCompile("(`[^`]*`|[^ ])+")

// wrappedRow is like row, but continues the last cell on further lines if it is longer than width.
func (t table) wrappedRow(width int, cells ...any) {
	last := len(cells) - 1
	lines := []string{""}
	for i, word := range wordPattern.FindAllString(fmt.Sprint(cells[last]), -1) {
		if line := &lines[len(lines)-1]; i == 0 || len(*line)+len(word) < width {
			*line = strings.TrimPrefix(*line+" "+word, " ")
		} else {
			lines = append(lines, word)
		}
	}
	t.row(append(cells[:last:last], lines[0])...)
	for _, line := range lines[1:] {
		fmt.Fprint(t.w, strings.Repeat("\t", last))
		t.row(line)
	}
}

// binary returns the bytes of s if a JSON string cannot represent them, and otherwise nil.
func binary(s string) []byte {
	if utf8.ValidString(s) {
		return nil
	}
	return []byte(s)
}
