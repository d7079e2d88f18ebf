//go:build unix

package objectfence_test

import (
	"context"
	"fmt"
	"io"
	"log"
	"os"
	"os/exec"
	"time"

	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/objectfence"
)

// Store a command's output, but only if the command succeeds.
func ExampleGuard_Put_command() {
	ctx := context.Background()
	store := newTestStore() // in a real program, from s3store.New
	guard, err := objectfence.New(objectfence.Config{Store: store})
	if err != nil {
		log.Fatal(err)
	}
	lease := token.Write{Resource: "dump", Token: 33} // in a real program, from Acquire
	fmt.Println(putOutput(ctx, guard, lease, "echo", "whole"))
	fmt.Println(putOutput(ctx, guard, lease, "sh", "-c", "echo part; exit 1"))
	content, err := guard.Current(ctx, "dump")
	fmt.Printf("%q, error %v\n", content.Body, err)
	// Output:
	// <nil>
	// write version of "dump": exit status 1
	// "whole\n", error <nil>
}

func putOutput(ctx context.Context, guard *objectfence.Guard, lease token.Lease, name string, args ...string) error {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Minute) // longer than the command and its upload
	defer cancel()                                          // kills the command after a replay or an error
	r, w := io.Pipe()
	context.AfterFunc(ctx, func() { w.CloseWithError(ctx.Err()) }) // unblocks both ends
	cmd := exec.CommandContext(ctx, name, args...)
	cmd.Stdout = w
	cmd.Stderr = os.Stderr
	go func() { w.CloseWithError(cmd.Run()) }()
	_, err := guard.Put(ctx, lease, r)
	return err
}
