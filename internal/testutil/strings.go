package testutil

import "unsafe"

// ReusedStrings makes strings whose bytes change later, like those that Fiber passes to a handler.
// The zero value is ready to use.
type ReusedStrings struct{ buffers [][]byte }

// New returns a string that equals s until Overwrite is called.
func (r *ReusedStrings) New(s string) string {
	buffer := []byte(s)
	r.buffers = append(r.buffers, buffer)
	return unsafe.String(unsafe.SliceData(buffer), len(buffer))
}

// Overwrite sets every byte to '#' in the strings that New has returned.
func (r *ReusedStrings) Overwrite() {
	for _, buffer := range r.buffers {
		for i := range buffer {
			buffer[i] = '#'
		}
	}
}
