package process

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/rpc"
	"os"

	"github.com/palisade-go/palisade/bench/loadgen"
)

// roleEnv names the environment variable that selects a child's role.
const roleEnv = "PALISADE_BENCH_ROLE"

// rpcFD is the file descriptor of a child's RPC connection.
const rpcFD = 3

const serviceName = "Member"

// Empty is an empty RPC argument or reply.
type Empty struct{}

// Service is a net/rpc receiver. Close is called when the parent disconnects.
type Service interface{ io.Closer }

// Serve serves RPCs until the parent disconnects and returns the exit status. If
// the process was not started by StartRole or DelaySyncs, it immediately returns isChild false.
func Serve(roles map[string]func() Service) (status int, isChild bool) {
	if delay := os.Getenv(syncDelayEnv); delay != "" {
		err := superviseSyncs(delay)
		fmt.Fprintln(os.Stderr, "bench: delay syncs:", err)
		return 1, true
	}
	role := os.Getenv(roleEnv)
	if role == "" {
		return 0, false
	}
	newService, ok := roles[role]
	if !ok {
		fmt.Fprintf(os.Stderr, "bench: unknown role %q\n", role)
		return 2, true
	}
	stopProfile, err := Profile(os.Getenv(profileEnv), role)
	if err == nil {
		err = errors.Join(serve(newService()), stopProfile())
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "bench:", err)
		return 1, true
	}
	return 0, true
}

func serve(s Service) error {
	f := os.NewFile(rpcFD, "calls")
	conn, err := net.FileConn(f)
	if err = errors.Join(err, f.Close()); err != nil {
		return err
	}
	server := rpc.NewServer()
	if err := server.RegisterName(serviceName, s); err != nil {
		return err
	}
	server.ServeConn(conn)
	return s.Close()
}

// Pool is an RPC client for a loadgen.Pool in a child process. The child's
// Service must embed PoolService.
type Pool struct{ process *Process }

// Pool returns the child's worker pool.
func (p *Process) Pool() Pool { return Pool{p} }

// Prepare opens lockers for the given number of workers.
func (s Pool) Prepare(ctx context.Context, workers int) error {
	return s.process.Call(ctx, "Prepare", workers, &Empty{})
}

// Run executes a plan.
func (s Pool) Run(ctx context.Context, p loadgen.Plan) (result loadgen.Result, err error) {
	err = s.process.Call(ctx, "Run", p, &result)
	return result, err
}

// PoolService is the server side of Pool.
type PoolService struct{ Workers *loadgen.Pool }

// Prepare serves Pool.Prepare.
func (c *PoolService) Prepare(workers int, _ *Empty) error {
	return c.Workers.Prepare(context.Background(), workers)
}

// Run serves Pool.Run.
func (c *PoolService) Run(p loadgen.Plan, result *loadgen.Result) (err error) {
	*result, err = c.Workers.Run(context.Background(), p)
	return err
}

// CallAll calls a method without arguments on each process, and returns the replies.
func CallAll[Reply any](ctx context.Context, processes []*Process, method string) ([]Reply, error) {
	replies := make([]Reply, len(processes))
	for i, p := range processes {
		if err := p.Call(ctx, method, Empty{}, &replies[i]); err != nil {
			return nil, err
		}
	}
	return replies, nil
}
