package quictransport

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"sync"

	"github.com/quic-go/quic-go"

	"flotilla/quictransport/framing"
)

// Close shuts the transport down in an orderly way:
//
//  1. It sends each connected peer a goodbye, which is a notice that this node is stopping. A peer
//     answers by closing the connection.
//  2. It waits for that, until goodbyeTimeout has passed or ctx ends.
//  3. It closes the remaining connections with ReasonShutdown.
//  4. It waits for all its goroutines to end, and closes the socket.
//
// ctx limits only the second step. Close is idempotent.
func (t *Transport) Close(ctx context.Context) error {
	if !t.beginClosing() {
		<-t.done
		return t.closeErr
	}

	graceCtx, cancel := context.WithTimeout(ctx, goodbyeTimeout)
	defer cancel()
	// Reset the snapshot streams first. After the goodbye, the peer may close the connection before
	// a reset has reached it.
	for _, s := range t.allStreams() {
		s.Reset(ReasonShutdown)
	}

	conns := t.allConns()
	for _, c := range conns {
		if c.isEstablished() {
			// A failure is harmless. The connection is then closed with ReasonShutdown, which tells
			// the peer the same.
			_ = c.sendNotice(framing.Notice{Kind: framing.NoticeGoodbye})
		}
	}

	// Give the peers time to close their connections. c.ctx ends when c is closed.
	for _, c := range conns {
		if !c.isEstablished() {
			continue
		}
		select {
		case <-c.ctx.Done():
		case <-graceCtx.Done():
		}
	}

	// Close the remaining connections from this side.
	var closing sync.WaitGroup
	for _, c := range conns {
		c.fail(ReasonShutdown, "node is stopping")
		closing.Go(func() { <-c.ctx.Done() })
	}

	for _, qc := range t.allClients() {
		closing.Go(func() { closeWithReason(qc, ReasonShutdown, "node is stopping") })
	}
	closing.Wait()
	return t.finish()
}

// Kill stops the transport without telling the peers, as kill -9 would. It waits for all goroutines
// to end, and closes the socket.
func (t *Transport) Kill() {
	if !t.beginClosing() {
		<-t.done
		return
	}
	_ = t.finish()
}

// beginClosing stops new connections and dials. It returns true on the first call only.
func (t *Transport) beginClosing() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.closing {
		return false
	}
	t.closing = true
	for _, p := range t.peers {
		p.stopDialing()
	}
	return true
}

// finish closes all connections and the socket, and waits for the goroutines.
func (t *Transport) finish() error {
	t.cancel(errClosing)
	var errs []error
	if err := t.qt.Close(); err != nil && !errors.Is(err, net.ErrClosed) {
		errs = append(errs, fmt.Errorf("close QUIC: %w", err))
	}
	t.wg.Wait()
	t.cfg.Names.Close()
	if err := t.cfg.Conn.Close(); err != nil && !errors.Is(err, net.ErrClosed) {
		errs = append(errs, fmt.Errorf("close socket: %w", err))
	}
	t.closeErr = errors.Join(errs...)
	close(t.done)
	return t.closeErr
}

func (t *Transport) allConns() []*conn {
	t.mu.Lock()
	defer t.mu.Unlock()
	var all []*conn
	for _, p := range t.peers {
		all = append(all, p.conns...)
	}
	return all
}

// allClients returns the connections of clients, and those of nodes that ask to join the cluster.
func (t *Transport) allClients() []*quic.Conn {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.AppendSeq(slices.Collect(maps.Keys(t.clients)), maps.Keys(t.joiners))
}

// isEstablished reports whether the connection is fully set up, so that it can carry messages.
func (c *conn) isEstablished() bool {
	select {
	case <-c.ready:
		return true
	default:
		return false
	}
}
