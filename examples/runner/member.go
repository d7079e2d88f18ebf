package runner

import (
	"context"
	"fmt"
	"path/filepath"
	"time"

	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/transport"
	"github.com/palisade-go/palisade/transport/certs"
)

// The names in the certificates that StartMembers creates.
const (
	ClusterName = "example"
	ClientName  = "worker"
)

// StartMembers creates certificates in Dir, and starts the members, which must call RunMember.
func (c *Cluster) StartMembers() {
	c.Do(func() error {
		_, err := certs.Ensure(c.Dir, certs.Request{Cluster: ClusterName, Member: true, Clients: []string{ClientName}})
		return err
	})
	c.Start(1, 2, 3)
}

// RunMember runs a member until ctx is done or the input ends. Serving clients needs
// no extra configuration.
func RunMember(ctx context.Context, id int, dir string, addrs []string) error {
	ctx, _ = Commands(ctx)
	member, err := member.Open(ctx, member.Config{
		Dir:             filepath.Join(dir, fmt.Sprintf("node-%d", id)),
		Cluster:         ClusterName,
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
