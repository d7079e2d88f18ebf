package main

import (
	"context"
	"fmt"
	"path/filepath"
	"time"

	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/examples/runner"
	"github.com/palisade-go/palisade/transport"
	"github.com/palisade-go/palisade/transport/certs"
)

const clusterName = "example"

// runMember runs a member until ctx is done or the input ends. Serving clients needs
// no extra configuration.
func runMember(ctx context.Context, id int, dir string, addrs []string) error {
	ctx, _ = runner.Commands(ctx)
	member, err := member.Open(ctx, member.Config{
		Dir:             filepath.Join(dir, fmt.Sprintf("node-%d", id)),
		Cluster:         clusterName,
		Storage:         member.Persistent,
		Seeds:           addrs,
		Listen:          addrs[id-1],
		TLS:             certs.Files(dir, transport.Identity{Member: true}),
		ElectionTimeout: 500 * time.Millisecond, // shorter than the default to speed up the demo
	})
	if err != nil {
		return err
	}
	defer member.Close()
	if err := member.WaitAvailable(ctx); err != nil {
		return err
	}
	fmt.Println("ready")
	<-ctx.Done()
	return nil
}
