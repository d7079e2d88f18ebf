package coordinator

import (
	"github.com/palisade-go/palisade/coordinator/internal/hooks"
	"github.com/palisade-go/palisade/token"
)

// This file describes requests to a hooks.Recorder, which only tests have.

func (s *leaseState) recordRequest(r *request) {
	recorder := s.c.env.Recorder
	if recorder == nil {
		return
	}
	var access []Access
	for _, key := range r.keys {
		access = append(access, r.access(key))
	}
	recorder.Requested(s, hooks.Request{
		Keys: r.keys, Access: access, Try: r.try, Cached: r.hasCache,
		TTL: r.ttl, MinHold: r.minHold, LockDelay: r.lockDelay,
	})
}

func (s *leaseState) recordDeliveryLocked() {
	recorder := s.c.env.Recorder
	if recorder == nil {
		return
	}
	tokens := make([]token.Token, len(s.keys))
	for i, key := range s.keys {
		tokens[i], _ = s.tokenLocked(key)
	}
	recorder.Delivered(s, tokens)
}
