package testutil

import (
	"encoding/binary"
	"strings"
	"unicode/utf16"
)

// SavedForms returns the contents of a text file as Windows programs save it, by the name of the
// form.
func SavedForms(text string) map[string][]byte {
	const byteOrderMark = "\uFEFF"
	crlf := strings.ReplaceAll(text, "\n", "\r\n")
	units := utf16.Encode([]rune(byteOrderMark + crlf))
	littleEndian, _ := binary.Append(nil, binary.LittleEndian, units) // it cannot fail for this type
	bigEndian, _ := binary.Append(nil, binary.BigEndian, units)
	return map[string][]byte{
		"CRLF":           []byte(crlf),
		"UTF-8 with BOM": []byte(byteOrderMark + text),
		"UTF-16LE":       littleEndian,
		"UTF-16BE":       bigEndian,
	}
}
