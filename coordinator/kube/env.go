package kube

import (
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/coordinator/topology"
)

// ApplyEnv overrides fields of cfg with environment variables, so that an operator can
// follow the membership and recovery runbooks by editing a ConfigMap. Unset and empty
// variables are ignored.
//
//	Variable                          Field                   Example
//	PALISADE_JOIN                     Join                    true
//	PALISADE_ZONE                     Zone                    us-east-1a
//	PALISADE_GROUPS                   Groups                  12
//	PALISADE_REPLICAS                 Replicas                3
//	PALISADE_MAX_TTL                  MaxTTL                  1m
//	PALISADE_EPOCH                    Epoch                   1
//	PALISADE_RECOVER_FROM             Recover.From            9c1f0e5a77d2b340
//	PALISADE_RECOVER_LOST             Recover.Lost            2,3
//	PALISADE_RECOVER_WAIT             Recover.Wait            15m
//	PALISADE_RECOVER_HOLDERS_STOPPED  Recover.HoldersStopped  true
//
// If PALISADE_RECOVER_FROM is set, the last four replace cfg.Recover. Otherwise, setting
// any of the last three is an error.
//
// The error wraps [coordinator.ErrInvalid] and lists every malformed variable; cfg is
// then unchanged. [member.Open] checks the ranges of the values.
func ApplyEnv(cfg *member.Config) error {
	c, r := *cfg, member.Recovery{}
	err := errors.Join(
		parseEnv("PALISADE_JOIN", &c.Join, strconv.ParseBool),
		parseEnv("PALISADE_ZONE", &c.Zone, parseString),
		parseEnv("PALISADE_GROUPS", &c.Groups, strconv.Atoi),
		parseEnv("PALISADE_REPLICAS", &c.Replicas, strconv.Atoi),
		parseEnv("PALISADE_MAX_TTL", &c.MaxTTL, time.ParseDuration),
		parseEnv("PALISADE_EPOCH", &c.Epoch, parseUint),
		parseEnv("PALISADE_RECOVER_FROM", &r.From, topology.ParseClusterID),
		parseEnv("PALISADE_RECOVER_LOST", &r.Lost, parseNodeIDs),
		parseEnv("PALISADE_RECOVER_WAIT", &r.Wait, time.ParseDuration),
		parseEnv("PALISADE_RECOVER_HOLDERS_STOPPED", &r.HoldersStopped, strconv.ParseBool),
	)
	if os.Getenv("PALISADE_RECOVER_FROM") != "" {
		c.Recover = &r
	} else if r.Lost != nil || r.Wait != 0 || r.HoldersStopped {
		err = errors.Join(err, errors.New("PALISADE_RECOVER_FROM is missing: set it to the old cluster ID, or unset all PALISADE_RECOVER variables"))
	}
	if err != nil {
		return invalid("ApplyEnv", err)
	}
	*cfg = c
	return nil
}

func parseEnv[T any](name string, field *T, parse func(string) (T, error)) (err error) {
	if s := os.Getenv(name); s != "" {
		if *field, err = parse(s); err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
	}
	return nil
}

func parseString(s string) (string, error) { return s, nil }

func parseUint(s string) (uint64, error) { return strconv.ParseUint(s, 10, 64) }

func parseNodeIDs(list string) (ids []coordinator.NodeID, _ error) {
	for s := range strings.SplitSeq(list, ",") {
		id, err := parseUint(strings.TrimSpace(s))
		if err != nil || id == 0 {
			return nil, fmt.Errorf("%q is not a node ID: pod i is node i+1", s)
		}
		ids = append(ids, coordinator.NodeID(id))
	}
	return ids, nil
}
