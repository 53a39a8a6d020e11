package flotilla_test

import (
	"context"
	"fmt"
	"os"
	"sync/atomic"

	"flotilla"
)

// runningHost stands for a node that was opened as in the package's example.
var runningHost *flotilla.Host

func ExampleGroup_WaitLeader() {
	ctx := context.Background()
	id, err := runningHost.Admin().CreateGroup(ctx, "", nil)
	must(err)
	leader, err := runningHost.Group(id).WaitLeader(ctx)
	must(err)
	fmt.Println("node", leader, "leads group", id)
}

func ExampleGroup_ProposeAsync() {
	var proposals []*flotilla.Proposal
	var buffer []byte
	for i := range 100 {
		buffer = fmt.Appendf(buffer[:0], "add %d", i)
		proposals = append(proposals, runningHost.Group(1).ProposeAsync(context.Background(), buffer))
	}
	for _, p := range proposals {
		result, err := p.Result()
		fmt.Println(result.Index, err)
	}
}

func ExampleGroup_Snapshot() {
	index, err := runningHost.Group(1).Snapshot(context.Background())
	must(err)
	fmt.Println("the next start applies only what follows", index)
}

// visits counts commands. Its state is atomic, so it can be read beside Apply.
type visits struct{ n atomic.Int64 }

func (v *visits) Apply(batch []flotilla.Command) ([][]byte, error) {
	v.n.Add(int64(len(batch)))
	return nil, nil
}

func (v *visits) Query(request []byte) ([]byte, error) { return v.QueryConcurrent(request) }

func (v *visits) QueryConcurrent([]byte) ([]byte, error) { return fmt.Append(nil, v.n.Load()), nil }

func ExampleConcurrentQuerier() {
	var machine flotilla.ConcurrentQuerier = &visits{}
	response, err := machine.QueryConcurrent(nil)
	fmt.Println(string(response), err)
	// Output: 0 <nil>
}

func ExampleConfig_openMachine() {
	cfg := flotilla.Config{
		Dir: "data", NodeID: 1, Bootstrap: true,
		OpenMachine: func(g flotilla.GroupID) (flotilla.StateMachine, error) {
			if err := os.MkdirAll(fmt.Sprint("/var/lib/visits/", g), 0o700); err != nil {
				return nil, err // only this group is out of service, and only on this node
			}
			return &visits{}, nil
		},
	}
	fmt.Println(cfg.Validate())
	// Output: <nil>
}
