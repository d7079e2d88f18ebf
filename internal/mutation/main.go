// Mutation checks that the tests detect deliberate bugs. For each mutant, it runs the mutant's
// tests in the integration tier: first without the bug, where they must pass, and then with it.
// It never modifies the source tree.
//
// Run it from the repository root:
//
//	go run ./internal/mutation              # all mutants
//	go run ./internal/mutation ./transport  # those of one package
//	go run ./internal/mutation ./token/...  # those of a package and the ones below it
//	go run ./internal/mutation quota ttl    # names that contain "quota" or "ttl"
//	go run ./internal/mutation -list
//	go run ./internal/mutation -with './coordinator/internal/testing/clustersim -time 30s' retire
//
// A mutant must break a guarantee of docs/reference/guarantees.md, a promise of
// docs/operations/security.md, a rule on which one of them depends, or a checker that tests them. A
// bug that affects only wording, metrics, logs, status, speed or efficiency gets an ordinary test
// and no mutant, because a mutant must be edited whenever the code that it quotes changes.
//
// The mutants of a package are in the file mutants.txt in its directory:
//
//	== name
//	breaks: G9
//	why: the failure that a user would see
//	file: machine.go
//	test: ./statemachine -run TestName
//	---
//	original text, which must occur exactly once in the file
//	+++
//	replacement
//
// The breaks field names the violated guarantee or rule. The file is relative to the package. The
// original text must not include any part of a comment, so that comments can change freely.
//
// A test line has one package, relative to the repository root, followed by -run, -count or the
// package's own flags. A mutant may have several. Use -count if the bug shows only in some orders
// of goroutines.
//
// Each mutant gets one of these verdicts. The exit status is 1 unless all are caught.
//
//	caught    a test passes without the mutant and fails with it
//	SURVIVED  all tests pass with the mutant
//	TIMEOUT   a test does not finish with the mutant, which a slow machine could also cause
//	INVALID   a test is missing or fails without the mutant, or the mutant does not compile
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"os"
	"os/signal"
	"runtime"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
)

var (
	list     = flag.Bool("list", false, "list the mutants without running them")
	with     = flag.String("with", "", "a test line that replaces each mutant's own")
	parallel = flag.Int("parallel", runtime.GOMAXPROCS(0), "how many mutants to test at once")
	timeout  = flag.Duration("timeout", 5*time.Minute, "the time limit of one test line; it must exceed the tests' own limits")
)

func main() {
	log.SetFlags(0)
	flag.Parse()
	if err := run(flag.Args()); err != nil {
		log.Fatal(err)
	}
}

func run(filters []string) error {
	if *parallel < 1 {
		return errors.New("-parallel must be at least 1")
	}
	mutants, err := load()
	if err != nil {
		return err
	}
	for _, f := range filters {
		if strings.HasPrefix(f, "-") {
			return fmt.Errorf("the flag %s must precede the names", f)
		}
		if !slices.ContainsFunc(mutants, func(m mutant) bool { return m.matches(f) }) {
			return fmt.Errorf("no mutant matches %q; run from the repository root and see -list", f)
		}
	}
	mutants = slices.DeleteFunc(mutants, func(m mutant) bool {
		return len(filters) > 0 && !slices.ContainsFunc(filters, m.matches)
	})
	if len(mutants) == 0 {
		return errors.New("no matching mutants; run from the repository root and see -list")
	}
	if *list {
		for _, m := range mutants {
			fmt.Printf("%-50s %-6s %s\n", m.name, m.breaks, m.why)
		}
		return nil
	}
	if strings.TrimSpace(*with) != "" {
		for i := range mutants {
			mutants[i].tests = []string{*with}
		}
	}
	return testAll(mutants)
}

// testAll prints the verdict of each mutant, and returns an error unless all are caught.
func testAll(mutants []mutant) error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	dir, err := os.MkdirTemp("", "mutation")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	r, err := newRunner(dir, mutants, *timeout)
	if err != nil {
		return err
	}

	var mu sync.Mutex
	counts := map[verdict]int{}
	var group errgroup.Group
	group.SetLimit(*parallel)
	for _, m := range mutants {
		group.Go(func() error {
			start := time.Now()
			v, detail := r.test(ctx, m)
			if ctx.Err() != nil {
				return ctx.Err()
			}
			mu.Lock()
			defer mu.Unlock()
			counts[v]++
			fmt.Printf("%-8s %-50s %3.0fs %s\n", v, m.name, time.Since(start).Seconds(), detail)
			return nil
		})
	}
	if err := group.Wait(); err != nil {
		return err
	}
	if counts[caught] < len(mutants) {
		return fmt.Errorf("of %d mutants, %d were caught, %d survived, %d timed out and %d are invalid",
			len(mutants), counts[caught], counts[survived], counts[timedOut], counts[invalid])
	}
	fmt.Printf("caught all %d mutants\n", len(mutants))
	return nil
}
