package link

import (
	"context"
	"sync"
	"sync/atomic"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"flotilla"
	"flotilla/internal/format/linkwire"
	"flotilla/internal/util/pipeline"
	"flotilla/internal/util/readahead"
)

// replayer turns the source's events into commands, and commits several of them at a time. One at a
// time, a copy whose voters are far apart would take only 512 KiB in each round trip.
//
// A command may fail while later ones are under way. That leaves no gap, because the keyspace
// refuses a revision, or a part of one, that does not continue what it has. Polled leases and
// compactions have no such check, so they must go through runner.replayCommands.
//
// A replayer is not used again after an error. The next one begins with a single command, so a
// keyspace that refuses everything does not fill its log any faster.
type replayer struct {
	r        *runner
	encoder  linkwire.Encoder
	commands [][]byte        // complete, and not proposed yet
	underWay *readahead.Gate // admits more commands only while they do not queue
	// newLeases has the TTLs of leases that the copy lacks, by id. add grants each just before its
	// first key, because a poll may drop a lease that has no key yet.
	newLeases map[int64]int64
}

func newReplayer(r *runner) *replayer {
	return &replayer{r: r, underWay: readahead.NewGate(1, maxReplayCommands)}
}

// add encodes events, and commits whenever the complete commands reach maxReplayCommands or
// maxQueuedBytes. More bytes could fill the group's queue, which the copy's reads need too.
func (p *replayer) add(ctx context.Context, events []*mvccpb.Event) error {
	for _, e := range events {
		if ttl, isNew := p.newLeases[e.Kv.Lease]; isNew {
			p.encoder.Lease(e.Kv.Lease, ttl)
			delete(p.newLeases, e.Kv.Lease)
		}
		p.encoder.Event(keyValueOf(e.Kv), e.Type == mvccpb.DELETE)
		p.commands = append(p.commands, p.encoder.Take()...)
		if len(p.commands) < maxReplayCommands && sizeOf(p.commands) < maxQueuedBytes {
			continue
		}
		if err := p.commit(ctx); err != nil {
			return err
		}
	}
	return nil
}

// flush commits all that was added. The last revision must be whole.
func (p *replayer) flush(ctx context.Context) error {
	p.commands = append(p.commands, p.encoder.Flush()...)
	return p.commit(ctx)
}

// commit commits the complete commands. It returns the error of the first that fails, because the
// later errors only follow from that one.
func (p *replayer) commit(ctx context.Context) error {
	commands := p.commands
	p.commands = nil
	if len(commands) <= 1 {
		return p.r.replayCommands(ctx, commands...)
	}

	size := sizeOf(commands)
	reservation := p.r.tenant.Memory.Reservation()
	defer reservation.Close()
	reservation.Count(2 * size) // a command is copied when it is proposed

	if !p.r.m.replayBytes.TryAcquire(size) {
		return p.r.replayCommands(ctx, commands...)
	}
	defer p.r.m.replayBytes.Release(size)

	for i, err := range p.propose(ctx, commands) {
		if flotilla.CodeOf(err) == flotilla.CodeOverloaded {
			// The node may still have room for one command at a time.
			return p.r.replayCommands(ctx, commands[i:]...)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// propose proposes commands in order until one has failed, and waits for their outcomes. Only the
// outcomes up to the first error have a meaning.
func (p *replayer) propose(ctx context.Context, commands [][]byte) []error {
	var order pipeline.Pipelines
	var proposing sync.WaitGroup
	var failed atomic.Bool
	outcomes := make([]error, len(commands))
	for i, command := range commands {
		leave, err := p.underWay.Enter(ctx, 1)
		if err != nil {
			outcomes[i] = err
			break
		}
		if failed.Load() {
			leave()
			break
		}

		member := order.Join(uint64(p.r.id))
		proposing.Go(func() {
			defer leave()
			defer member.Leave()
			member.AwaitTurn(ctx)
			outcomes[i] = p.r.m.node.Guard().Do(p.r.id, "replaying revisions", func() error {
				return p.r.replayCommand(pipeline.With(ctx, member), command)
			})
			if outcomes[i] != nil {
				failed.Store(true)
			}
		})
	}
	proposing.Wait()
	return outcomes
}

func sizeOf(commands [][]byte) (bytes int64) {
	for _, command := range commands {
		bytes += int64(len(command))
	}
	return bytes
}
