package pace

import (
	"context"
	"time"

	"flotilla/internal/util/syncutil"
)

// This file gets a Pacer its credit.

// drawTimeout bounds one call to the leader.
const drawTimeout = time.Second

// drawIfLow begins to draw credit, unless the node has enough or is drawing already. owed is what
// the write that is paying still needs. The caller holds p.mu.
func (p *Pacer) drawIfLow(owed time.Duration) {
	if p.isDrawing || p.credit >= max(held/2, owed) {
		return
	}
	p.isDrawing = true
	now := time.Now()
	if p.unansweredSince.IsZero() {
		p.unansweredSince = now
	}
	go p.draw(Request{
		Wanted: max(held, owed) - p.credit,
		// The request may take longer than the last one. Without the allowance of a portion, the
		// leader would take the difference for credit that it has granted.
		Lacking: max(p.bucketFullAt.Sub(now), portion) - portion,
	})
}

// draw asks the leader once, and adds the credit when it is due.
func (p *Pacer) draw(q Request) {
	asked := time.Now()
	ctx, cancel := context.WithTimeout(p.ctx, drawTimeout)
	grant, err := p.ask(ctx, q)
	cancel()
	if err != nil {
		_ = syncutil.Sleep(p.ctx, portion) // so that a refusal is not repeated at once
		p.mu.Lock()
		defer p.mu.Unlock()
		p.isDrawing = false
		return
	}

	p.mu.Lock()
	p.unansweredSince = time.Time{}
	p.bucketFullAt = asked.Add(grant.Lacking)
	p.mu.Unlock()
	_ = syncutil.Sleep(p.ctx, grant.delay())

	p.mu.Lock()
	defer p.mu.Unlock()
	p.isDrawing = false
	p.add(grant.Credit)
}

// add adds new credit, and wakes the write that waits for it. The caller holds p.mu.
func (p *Pacer) add(credit time.Duration) {
	p.credit += credit
	p.passed, p.passedInAll = nil, 0
	syncutil.Notify(p.credited)
}

// awaitCredit waits until credit arrives, but only for the time of a portion, so that its caller
// notices a change of the rate. If the leader is silent, that time itself is the credit.
func (p *Pacer) awaitCredit(ctx context.Context) error {
	timer := time.NewTimer(portion)
	defer timer.Stop()
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-p.credited:
		return nil
	case <-timer.C:
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.unansweredSince.IsZero() && time.Since(p.unansweredSince) >= patience {
		p.add(portion)
	}
	return nil
}
