package metrics

import "sync"

// A program may have an election, a job or a method for each of its customers. To bound the number
// of series, the values after the first maxLabels share one label.
const (
	maxLabels  = 256
	otherLabel = "(other)"
)

// A labelSet holds the values of one label that were ever exported. The zero value is ready to use.
type labelSet struct {
	mu     sync.Mutex
	values map[string]bool
}

// bounded returns value, or otherLabel if there are too many.
func (s *labelSet) bounded(value string) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.values[value] {
		return value
	}
	if len(s.values) == maxLabels {
		return otherLabel
	}
	if s.values == nil {
		s.values = map[string]bool{}
	}
	s.values[value] = true
	return value
}
