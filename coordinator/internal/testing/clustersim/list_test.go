package clustersim

import (
	"fmt"
	"slices"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
)

// listHeldKeys checks that List yields each key that is held throughout exactly once and in order,
// and that it skips none before an error. It pauses, so that faults occur between pages.
func (s *scenario) listHeldKeys() {
	const (
		keyCount     = 2 * protocol.MaxPageItems
		keysPerSet   = 64 // the default of Limits.MaxKeys
		keysPerPause = 100
	)
	if s.subject.Coordinator.Status().NodeID == 0 {
		return // so many keys would use most of clientBytes, and other clients would be refused
	}
	prefix := fmt.Sprintf("list/%d/", s.rng.Uint32()) // no hash tag, so the keys are in all groups
	var keys []string
	for i := range keyCount {
		keys = append(keys, fmt.Sprintf("%s%03d", prefix, i))
	}
	cluster := s.subject.Coordinator.Status().ClusterID
	var sets []*coordinator.LeaseSet
	for chunk := range slices.Chunk(keys, keysPerSet) {
		set, err := s.subject.Coordinator.AcquireAll(s.r.ctx, chunk)
		if err != nil {
			return
		}
		defer set.ReleaseAsync()
		sets = append(sets, set)
	}

	reader := s.other.Coordinator
	sameCluster := s.subject.Coordinator.Status().ClusterID == cluster && reader.Status().ClusterID == cluster
	var listed []string
	complete := true
	for info, err := range reader.List(s.r.ctx, prefix) {
		if err != nil {
			complete = false
			break
		}
		listed = append(listed, info.Key)
		if len(listed)%keysPerPause == 0 {
			s.sleepUpTo(s.r.TTL / 4)
		}
	}

	// A recovered cluster has none of the leases, although their holder may not know that yet.
	for _, set := range sets {
		if !set.Held() || !sameCluster || reader.Status().ClusterID != cluster {
			return
		}
	}
	s.checked()
	if !complete {
		keys = keys[:min(len(listed), len(keys))]
	}
	if !slices.Equal(listed, keys) {
		s.reportf("List of %d held keys yielded %q (complete: %t)", keyCount, listed, complete)
	}
}
