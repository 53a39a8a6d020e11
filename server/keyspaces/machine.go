package keyspaces

import (
	"context"
	"errors"
	"io"
	"time"

	"flotilla"
	"flotilla/internal/budget"
	"flotilla/internal/fair"
	"flotilla/mvcc"
	"flotilla/raft/multiraft"
)

const (
	// uncounted is the memory of a query or a batch that is not worth a visit to the budget.
	uncounted = 8 << 10
	// assuredAnswers is the memory that the answers to a batch of commands always get, so that a keyspace's lists never cost its
	// ordinary transactions their answers.
	assuredAnswers = 8 << 20
	// changeCopies allows for the lists by which a change is undone and written.
	changeCopies = 2
	// queryWait bounds one wait of a query for memory. A replica cannot restore a snapshot meanwhile.
	queryWait = 5 * time.Second
)

// machine is a replica as the engine sees it. All its work counts in its keyspace's memory and lanes, whichever node asked for it.
type machine struct {
	*mvcc.Machine
	node   *Node
	group  flotilla.GroupID
	tenant *Tenant
}

var _ multiraft.ContextQuerier = machine{}

func (n *Node) openMachine(id flotilla.GroupID) (flotilla.StateMachine, error) {
	m, err := n.store.Machine(id)
	if err != nil {
		return nil, err
	}
	return machine{m.(*mvcc.Machine), n, id, n.Tenant(id)}, nil
}

// Apply never waits for memory. From its return on, an answer is counted by the node that delivers it to the client.
func (m machine) Apply(batch []flotilla.Command) ([][]byte, error) {
	meter := &allowance{account: m.tenant.Memory, assured: assuredAnswers, copies: 2} // the engine copies results
	defer func() {
		meter.hold.Close()
		meter.changes.Close() // those that stay in memory are the store's now
	}()
	results, err := m.ApplyMetered(batch, meter)
	m.node.claims.note(m, batch, results)
	return results, err
}

// Restore rests under contention, because an import ends in one at every replica.
func (m machine) Restore(at flotilla.Index, from io.Reader) error {
	return m.Machine.Restore(at, m.tenant.Share.Reader(m.node.life, from))
}

// QueryContext implements multiraft.ContextQuerier. If ctx carries an empty budget.Hold, that has the answer's memory afterwards.
func (m machine) QueryContext(ctx context.Context, request []byte) ([]byte, error) {
	meter := &allowance{ctx: ctx, account: m.tenant.Memory, hold: budget.From(ctx), turn: m.tenant.Share.Turn(), copies: budget.Copies(ctx)}
	if meter.hold == nil {
		defer func() { meter.hold.Close() }()
	}
	for {
		answer, err := m.QueryMetered(request, meter)
		meter.turn.End(ctx)
		if !errors.Is(err, mvcc.ErrNoMemory) {
			meter.shrink(int64(cap(answer)))
			return answer, err
		}
		if err := meter.await(); err != nil {
			return nil, err
		}
	}
}

// allowance implements mvcc.Meter for one query or batch.
type allowance struct {
	ctx     context.Context
	account *budget.Account
	hold    *budget.Hold // nil until it is needed
	changes *budget.Hold // likewise, for the changes of a batch
	turn    fair.Turn
	// copies is how many times the answer will be in memory.
	copies int64
	// Totals, as mvcc counts them: what is never refused, what the hold covers, and what was refused last.
	assured, covered, refused int64
}

func (m *allowance) held() *budget.Hold {
	if m.hold == nil {
		m.hold = m.account.Hold()
	}
	return m.hold
}

func (m *allowance) Reserve(total int64) bool {
	switch {
	case total <= max(m.covered, uncounted):
	case total <= m.assured:
		m.Insist(total)
	case m.held().TryTake((total-m.covered)*m.copies) == nil:
		m.covered = total
	default:
		m.refused = total
		return false
	}
	return true
}

func (m *allowance) Insist(total int64) {
	m.held().Count((total - m.covered) * m.copies)
	m.covered = total
}

// Stage counts changes as a debt if there is no room. That holds back other requests until the batch has written them.
func (m *allowance) Stage(total int64) (room bool) {
	if m.changes == nil {
		m.changes = m.account.Hold()
	}
	m.changes.Shrink(total * changeCopies)
	more := total*changeCopies - m.changes.Size()
	if room = m.changes.Overdraw(more) == nil; !room {
		m.changes.Count(more)
	}
	return room
}

func (m *allowance) Yield() error { return m.turn.Yield(m.ctx) }

func (m *allowance) shrink(total int64) {
	if total < m.covered {
		m.hold.Shrink(total * m.copies)
		m.covered = total
	}
}

// await gives back what the query had, and waits for all that it has asked for.
func (m *allowance) await() error {
	m.shrink(0)
	ctx, cancel := context.WithTimeout(m.ctx, queryWait)
	defer cancel()
	refusal, refused := errors.AsType[*budget.Error](m.held().Take(ctx, m.refused*m.copies))
	switch {
	case !refused:
		m.covered = m.refused
		return nil
	case refusal.Final():
		return &flotilla.Error{Code: flotilla.CodeTooLarge, Detail: refusal.Error(), Cause: refusal}
	}
	return &flotilla.Error{Code: flotilla.CodeOverloaded, Detail: refusal.Error(), Cause: refusal}
}
