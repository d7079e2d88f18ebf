// Replay runs the cluster simulation so that a seed decides everything, including the order of
// goroutines. The same command on the same source then gives the same run.
//
// Run it in the repository's main module. Its arguments are the flags of package clustersim:
//
//	go run ./internal/replay -time 10m          # fresh seeds
//	go run ./internal/replay -seed 7            # one seed
//	go run ./internal/replay -seed 7 -shrink    # find the faults that its failure needs
//	go run ./internal/replay -seeds 50 -runs 3  # check that each seed gives one hash
//
// It builds the simulation with an overlay of the Go runtime; see overlay.go. The installed Go is
// not modified. The overlay fits one release, which the go command downloads if necessary. The
// first build compiles every dependency again, and takes a few minutes.
//
// Replay needs Linux. A run repeats only on the same architecture, because each has its own hash
// function for maps.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
)

const simulation = "github.com/palisade-go/palisade/coordinator/internal/testing/clustersim"

func main() {
	log.SetFlags(0)
	if err := run(os.Args[1:]); err != nil {
		log.Fatal("replay: ", err)
	}
}

func run(args []string) error {
	if runtime.GOOS != "linux" {
		return errors.New("exact replay needs Linux; use a container or a virtual machine")
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	dir, err := os.MkdirTemp("", "replay")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)

	log.Print("building the simulation; the first build takes a few minutes")
	binary, err := build(ctx, dir)
	if err != nil {
		return err
	}
	test := exec.CommandContext(ctx, binary, append([]string{"-test.run=^TestSimulation$"}, args...)...)
	test.Stdout = os.Stdout
	test.Stderr = os.Stderr
	return test.Run()
}

// build compiles the simulation in dir, and returns the path of the binary.
func build(ctx context.Context, dir string) (string, error) {
	locate := exec.CommandContext(ctx, "go", "env", "GOROOT")
	locate.Env = append(os.Environ(), "GOTOOLCHAIN="+goVersion)
	locate.Stderr = os.Stderr
	installed, err := locate.Output()
	if err != nil {
		return "", fmt.Errorf("cannot find or download %s; install it and put it on the PATH: %w", goVersion, err)
	}
	// A downloaded toolchain is in the module cache, and the go command refuses an overlay of any
	// path in there.
	goroot := filepath.Join(dir, "go")
	if err := os.Symlink(strings.TrimSpace(string(installed)), goroot); err != nil {
		return "", err
	}
	overlay, err := writeOverlay(dir, goroot)
	if err != nil {
		return "", err
	}

	binary := filepath.Join(dir, "clustersim.test")
	compile := exec.CommandContext(ctx, filepath.Join(goroot, "bin", "go"),
		"test", "-c", "-vet=off", "-tags=replay", "-overlay="+overlay, "-o", binary, simulation)
	// Pebble uses other allocators and codecs with cgo, so a run would depend on whether the
	// machine has a C compiler.
	compile.Env = append(os.Environ(), "GOROOT="+goroot, "GOTOOLCHAIN=local", "CGO_ENABLED=0")
	compile.Stderr = os.Stderr
	if err := compile.Run(); err != nil {
		return "", fmt.Errorf("build the simulation: %w", err)
	}
	return binary, nil
}
