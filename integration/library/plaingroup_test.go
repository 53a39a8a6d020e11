package library_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"flotilla"
	"flotilla/integration/clustertest"
)

var errNoSuchKey = errors.New("no such key")

// keylessMachine finds no key. Its results are large, unless the command is a number of bytes.
type keylessMachine struct{}

const largeResultBytes = 9 << 20

func (*keylessMachine) Apply(batch []flotilla.Command) ([][]byte, error) {
	var results [][]byte
	for _, c := range batch {
		size, err := strconv.Atoi(string(c.Data))
		if err != nil {
			size = largeResultBytes
		}
		results = append(results, make([]byte, size))
	}
	return results, nil
}

func (*keylessMachine) Query(key []byte) ([]byte, error) {
	return nil, fmt.Errorf("%q: %w", key, errNoSuchKey)
}

// withOneReplica runs f on fake time with two nodes, of which only home has a replica of group 1.
func withOneReplica(t *testing.T, f func(t *testing.T, home, away *flotilla.Group)) {
	synctest.Test(t, func(t *testing.T) {
		c := clustertest.Start(t, 2, flotilla.Config{
			Groups:      1,
			Replication: 1,
			NewMachine:  func(flotilla.GroupID) flotilla.StateMachine { return &keylessMachine{} },
		})
		leader := c.Leader(1)
		f(t, c.Node(leader).Group(1), c.Node(3-leader).Group(1))
	})
}

// The result is larger than a frame of the forward lane.
func TestPlainGroupTakesLargeCommandsAndResults(t *testing.T) {
	withOneReplica(t, func(t *testing.T, home, away *flotilla.Group) {
		tooLarge := bytes.Repeat([]byte("x"), 4<<20+1)
		largest := tooLarge[1:]
		for _, g := range []*flotilla.Group{home, away} {
			_, err := g.Propose(t.Context(), tooLarge)
			if flotilla.CodeOf(err) != flotilla.CodeTooLarge {
				t.Errorf("one byte too many: %v", err)
			}
			result, err := g.Propose(t.Context(), largest)
			if err != nil || len(result.Value) != largeResultBytes {
				t.Fatalf("a result of %d bytes, %v", len(result.Value), err)
			}
			commands, _, err := home.Commands(result.Index-1, result.Index, 1)
			if err != nil || len(commands) != 1 || !bytes.Equal(commands[0].Data, largest) {
				t.Errorf("Commands returns %d commands, %v", len(commands), err)
			}
		}
	})
}

// A result that had to be fetched would take a second round trip, and be lost if the leader closed
// before that.
func TestResultOfAForwardedWriteComesWithTheReply(t *testing.T) {
	withOneReplica(t, func(t *testing.T, _, away *flotilla.Group) {
		fastest := func(size int) time.Duration {
			best := time.Hour
			for range 5 {
				began := time.Now()
				result, err := away.Propose(t.Context(), []byte(strconv.Itoa(size)))
				if err != nil || len(result.Value) != size {
					t.Fatalf("a result of %d bytes, %v", len(result.Value), err)
				}
				best = min(best, time.Since(began))
			}
			return best
		}
		small, large := fastest(16_000), fastest(17_000)
		if large > small*3/2 {
			t.Errorf("a result above 16 KiB takes %v, and one below %v", large, small)
		}
	})
}

func TestQueryErrorIsTheSameWithoutAReplica(t *testing.T) {
	withOneReplica(t, func(t *testing.T, home, away *flotilla.Group) {
		for _, g := range []*flotilla.Group{home, away, away.Monotonic()} {
			for _, query := range []func(context.Context, []byte) ([]byte, error){
				g.Query, g.QueryStale, g.QuerySerializable,
			} {
				_, err := query(t.Context(), []byte("k"))
				if !errors.Is(err, errNoSuchKey) || flotilla.CodeOf(err) != 0 || err.Error() != `"k": no such key` {
					t.Errorf("the error is %v", err)
				}
			}
		}
	})
}

// No time passes between the change of leader and the checks, so polling would fail them.
func TestWhileLeaderDoesNotPoll(t *testing.T) {
	threeCounters(t, func(t *testing.T, c *clustertest.Cluster) {
		from := c.Leader(1)
		to := from%3 + 1
		began, ended := make(chan flotilla.NodeID, 9), make(chan flotilla.NodeID, 9)
		for _, id := range []flotilla.NodeID{from, to} {
			go c.Node(id).Group(1).WhileLeader(t.Context(), func(ctx context.Context) {
				began <- id
				<-ctx.Done()
				ended <- id
			})
		}
		<-began
		check(t, c.Node(from).Group(1).HandOver(t.Context(), to))
		add(t, c.Node(to), 1, 1)
		synctest.Wait()
		if len(began) != 1 || len(ended) != 1 {
			t.Errorf("the work has begun at %d nodes, and ended at %d", len(began), len(ended))
		}
	})
}
