package counter_test

import (
	"context"
	"fmt"
	"log"
	"log/slog"

	"flotilla"
	"flotilla/examples/counter"
)

// The README and docs/embedding.md quote this example. It needs three machines, so go test only
// compiles it.
func Example() {
	run := func(ctx context.Context) error {
		node, err := flotilla.Open(ctx, flotilla.Config{
			NodeID:         1,
			Listen:         "10.0.0.1:7400",
			Dir:            "data",
			CADir:          "ca",
			NewMachine:     counter.New,
			Logger:         slog.Default(),
			InitialCluster: map[flotilla.NodeID]string{1: "10.0.0.1:7400", 2: "10.0.0.2:7400", 3: "10.0.0.3:7400"},
		})
		if err != nil {
			return err
		}
		defer node.Close(ctx)

		if err := node.WaitReady(ctx); err != nil {
			return err // the disk has failed, the cluster refuses the node, or ctx has ended
		}

		// Propose at any node. The command is applied once a majority has it on disk.
		result, err := node.Group(1).ProposeWait(ctx, []byte("visits"))
		switch {
		case err == nil:
			fmt.Printf("the counter is at %s\n", result.Value)
		case flotilla.CodeOf(err) == flotilla.CodeUnknownOutcome:
			// It may have been applied, for example if ctx has ended meanwhile.
		default:
			// It was not applied, and never will be.
		}

		// A query sees every write that was answered before it.
		count, err := node.Group(1).QueryWait(ctx, []byte("visits"))
		fmt.Printf("%s\n", count)
		return err
	}
	if err := run(context.Background()); err != nil {
		log.Fatal(err)
	}
}
