// Package textfile reads the small text files that people create and edit, such as certificates
// and policies.
//
// Windows editors and PowerShell begin a file with a byte order mark, and may encode it as UTF-16.
// The package converts such a file to plain UTF-8.
package textfile

import (
	"bytes"
	"fmt"
	"io"
	"os"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// MaxBytes is the size limit of a file.
const MaxBytes = 1 << 20

// ReadFile is like [os.ReadFile], but fails if the file is longer than [MaxBytes].
func ReadFile(path string) ([]byte, error) {
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	return ReadAll(file)
}

// ReadAll is like [ReadFile] for an open file.
func ReadAll(file *os.File) ([]byte, error) {
	data, err := io.ReadAll(io.LimitReader(file, MaxBytes+1))
	if err != nil {
		return nil, err
	}
	if len(data) > MaxBytes {
		return nil, fmt.Errorf("%s is longer than %d bytes", file.Name(), MaxBytes)
	}
	return data, nil
}

// NewReader returns a reader of the text in r. If r begins with a byte order mark, the reader omits
// the mark and converts the rest to UTF-8. Otherwise it changes nothing.
func NewReader(r io.Reader) io.Reader {
	return transform.NewReader(r, unicode.BOMOverride(transform.Nop))
}

// Decode is like [NewReader] for the contents of a file.
func Decode(data []byte) []byte {
	text, _ := io.ReadAll(NewReader(bytes.NewReader(data))) // the decoder replaces invalid input
	return text
}

// DecodePEM is like [Decode], but also removes indentation, and ends each line with a line feed.
//
// Package pem skips a block unless its first and last lines begin with their dashes. A block that
// was copied from YAML is indented. One that was appended to a bundle of CAs may begin with a byte
// order mark of its own. If Windows PowerShell appended it, it is UTF-16 whatever precedes it, so
// each character has a zero byte.
func DecodePEM(data []byte) []byte {
	endsLine := func(r rune) bool { return r == '\n' || r == '\r' || r == '\uFEFF' }
	ascii := bytes.ReplaceAll(Decode(data), []byte{0}, nil)
	var text []byte
	for line := range bytes.FieldsFuncSeq(ascii, endsLine) {
		text = append(text, bytes.TrimSpace(line)...)
		text = append(text, '\n')
	}
	return text
}
