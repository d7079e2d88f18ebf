//go:build unix && !linux

package e2e

import (
	"errors"
	"os/exec"
)

func startInUTSNamespace(*exec.Cmd) error { return errors.ErrUnsupported }

func useNameServers(string, []string) error { return errors.ErrUnsupported }

func (*Node) SetHostname(string, *Empty) error { return errors.ErrUnsupported }

// storageFaults need seccomp.
var storageFaults []faultKind
