package kube

import (
	"errors"
	"fmt"
	"os"
	"strconv"
	"time"

	"github.com/palisade-go/palisade/coordinator/member"
)

// ApplyEnv overrides fields of cfg with environment variables, so that an operator can
// set them in a ConfigMap. Unset and empty
// variables are ignored.
//
//	Variable                          Field                   Example
//	PALISADE_JOIN                     Join                    true
//	PALISADE_ZONE                     Zone                    us-east-1a
//	PALISADE_GROUPS                   Groups                  12
//	PALISADE_REPLICAS                 Replicas                3
//	PALISADE_MAX_TTL                  MaxTTL                  1m
//
// The error wraps [coordinator.ErrInvalid] and lists every malformed variable; cfg is
// then unchanged. [member.Open] checks the ranges of the values.
func ApplyEnv(cfg *member.Config) error {
	c := *cfg
	err := errors.Join(
		parseEnv("PALISADE_JOIN", &c.Join, strconv.ParseBool),
		parseEnv("PALISADE_ZONE", &c.Zone, parseString),
		parseEnv("PALISADE_GROUPS", &c.Groups, strconv.Atoi),
		parseEnv("PALISADE_REPLICAS", &c.Replicas, strconv.Atoi),
		parseEnv("PALISADE_MAX_TTL", &c.MaxTTL, time.ParseDuration),
	)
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
