package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"flotilla/client/protocol"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
)

// Export fetches a snapshot of group g that contains every write acknowledged before the call.
//
// take must read the stream to its end and check it with a snapshotstream.Decoder, because it may be truncated or corrupt. If
// it is, or if the connection breaks or the leader changes, take is called again with a new snapshot. Any other error from take
// ends the export.
//
// Export gives up when ctx ends, after 30 seconds without data, or after ten broken snapshots. It holds one piece in memory at
// a time. If take does not read for ten seconds, the node cuts it off.
func (c *Client) Export(ctx context.Context, g wire.GroupID, take func(io.Reader) error) error {
	links := exportLinks{}
	defer links.close()
	return c.export(ctx, links, g, wire.NoNode, take)
}

// exportLinks holds the connections of one goroutine's exports while they are idle.
type exportLinks map[*peer]*link

func (links exportLinks) close() {
	for _, l := range links {
		l.close()
	}
}

// export is Export over links. likely is a guess at the leader, or NoNode.
func (c *Client) export(ctx context.Context, links exportLinks, g wire.GroupID, likely wire.NodeID, take func(io.Reader) error) error {
	op := "export group " + g.String()
	if err := c.hold(); err != nil {
		return certain(op, nil, err)
	}
	defer c.tasks.Done()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(c.life, func() { cancel(ErrClosed) })()
	quiet := time.AfterFunc(exportPatience, func() { cancel(noAnswer(exportPatience)) })
	defer quiet.Stop()
	heard := func() { quiet.Reset(exportPatience) }
	p := newBackoff()
	var err error
	for begun := 0; ; {
		moved, at := false, c.exporter(g, likely, err)
		err = c.exportOnce(ctx, links, at, g, func() { moved = true; heard() }, take)
		var own *takeError
		switch {
		case err == nil:
			return nil
		case errors.As(err, &own):
			return own.err
		case at != nil:
			at.avoid()
		}
		if moved {
			begun++
			p = newBackoff()
		}
		if begun >= exportTries {
			return certain(op, nil, fmt.Errorf("%d snapshots broke off, the last one: %w", begun, err))
		}
		if err := c.again(ctx, g, &p, err); err != nil {
			return certain(op, nil, err)
		}
	}
}

// exporter chooses the node to ask for g's snapshot after a try that ended with last. Only the leader exports, so a hint is followed
// even if no connection to that node stands.
func (c *Client) exporter(g wire.GroupID, likely wire.NodeID, last error) *peer {
	var refused *wire.Error
	if errors.As(last, &refused) && refused.Code == wire.CodeNotLeader {
		if addr := c.routes.Load().addrs[refused.Leader]; addr != "" {
			return c.peer(addr)
		}
	}
	if r := c.routes.Load(); last == nil && r.leaders[g] == wire.NoNode && r.addrs[likely] != "" {
		if p := c.peer(r.addrs[likely]); c.warm(p) {
			return p
		}
	}
	return c.target(g)
}

// hold keeps Close waiting until tasks.Done; it refuses when the client is closed.
func (c *Client) hold() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.closed {
		return ErrClosed
	}
	c.tasks.Add(1)
	return nil
}

// takeError marks an error of Export's take function, which is returned unchanged.
type takeError struct{ err error }

func (e *takeError) Error() string { return e.err.Error() }

// exportOnce makes one attempt at p. It uses a separate connection so that a slow reader delays no other request. It calls
// heard for each piece.
func (c *Client) exportOnce(ctx context.Context, links exportLinks, p *peer, g wire.GroupID, heard func(), take func(io.Reader) error) (err error) {
	l := links[p]
	if delete(links, p); l == nil {
		if l, err = c.connectExport(ctx, p); err != nil {
			return err
		}
	}
	pieces, detach := &pieces{ctx: ctx, link: l, heard: heard}, context.AfterFunc(ctx, l.close)
	defer func() {
		if detach() && pieces.last {
			links[p] = l
		} else {
			l.close()
		}
	}()
	request := requestFrame(nil, &protocol.Request{Kind: protocol.KindExport, ID: 1, Group: g})
	if _, err := l.stream.Write(request); err != nil {
		return l.why(ctx, err)
	}
	err = take(pieces)
	if err == nil {
		_, err = io.Copy(io.Discard, pieces) // take may have stopped before the end
	} else if (pieces.err == nil || pieces.err == io.EOF) && !errors.Is(err, snapshotstream.ErrCorrupt) {
		return &takeError{err}
	}
	if pieces.err != nil && pieces.err != io.EOF {
		return pieces.err // take's error is only a consequence
	}
	return err
}

// connectExport makes a new connection to p.
func (c *Client) connectExport(ctx context.Context, p *peer) (*link, error) {
	if p == nil {
		return nil, errors.New("no address to try")
	}
	ctx, cancel := context.WithTimeoutCause(ctx, dialTimeout, noAnswer(dialTimeout))
	defer cancel()
	l, err := c.connect(ctx, p.addr)
	if err != nil {
		return nil, fmt.Errorf("connect to %s: %w", p.addr, err)
	}
	return l, nil
}

// why returns the best explanation of a failure on l: the end of ctx, else the connection's close reason, else err.
func (l *link) why(ctx context.Context, err error) error {
	if cause := context.Cause(ctx); cause != nil {
		return cause
	}
	return fmt.Errorf("%w: %w", errLost, cmp.Or(context.Cause(l.qc.Context()), err))
}

// pieces reads a snapshot from a series of replies. If the reader is slow, QUIC's flow control holds the node back.
type pieces struct {
	ctx   context.Context // of the one attempt
	link  *link
	heard func()
	rest  []byte // of the present piece; aliases the frame
	last  bool   // the node has sent its last reply
	err   error  // why no more can be read
}

// Read implements io.Reader.
func (p *pieces) Read(b []byte) (int, error) {
	for len(p.rest) == 0 && p.err == nil {
		if p.last {
			p.err = io.EOF
		} else {
			p.err = p.next()
		}
	}
	if len(p.rest) == 0 {
		return 0, p.err
	}
	n := copy(b, p.rest)
	p.rest = p.rest[n:]
	return n, nil
}

// next waits for the next piece.
func (p *pieces) next() error {
	body, err := p.link.frames.Next()
	if err != nil {
		return p.link.why(p.ctx, err)
	}
	var reply protocol.Reply
	switch err := protocol.DecodeReply(body, &reply); {
	case err != nil:
		return err
	case reply.Kind == protocol.ReplyError:
		p.last = true
		return reply.Err
	case reply.Kind != protocol.ReplyExport:
		return errUnexpected
	}
	p.heard()
	p.rest, p.last = reply.Value, !reply.More
	return nil
}
