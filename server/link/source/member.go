package source

import (
	"context"
	"fmt"
	"net"
	"net/url"
	"sync"
)

// member is one endpoint of a source.
//
// Its connection is replaced when it breaks or the credentials change. Closing the old connection
// immediately would leave the writes on it with an unknown outcome. So each connection has a count
// of its users, and is closed when that count falls to zero. The member itself counts as one user
// of its current connection.
type member struct {
	cluster *cluster
	index   int32
	url     *url.URL
	dialMu  ctxMutex
	current *connection // guarded by dialMu

	mu sync.Mutex
	// refCounts has the number of users of each open connection. It is nil once the member is
	// closed.
	refCounts map[*connection]int
}

// view returns a Client that uses only this member.
func (m *member) view() *Client { return &Client{cluster: m.cluster, members: []*member{m}} }

func (m *member) errorf(kind Kind, format string, args ...any) *Error {
	return &Error{Kind: kind, Endpoint: m.url.String(), Err: fmt.Errorf(format, args...)}
}

// connect returns a connection with the current credentials, which the caller must release.
func (m *member) connect(ctx context.Context) (*connection, error) {
	secrets, err := m.cluster.credentials.current()
	if err != nil {
		return nil, err
	}
	if err := m.dialMu.lock(ctx); err != nil {
		return nil, m.errorf(Unreachable, "no connection in time: %w", err)
	}
	defer m.dialMu.unlock()

	if old := m.current; old != nil && (old.secrets != secrets || !old.usable()) {
		m.current = nil
		m.release(old)
	}
	if m.current == nil && !m.closed() {
		m.current, err = m.dial(ctx, secrets)
		if err != nil {
			return nil, err
		}
		// Count the member itself as a user. That fails if the member was closed meanwhile.
		if !m.retain(m.current) {
			m.current.close()
		}
	}
	// Count the caller's use.
	if !m.retain(m.current) {
		return nil, m.errorf(Unreachable, "%w", net.ErrClosed)
	}
	return m.current, nil
}

// retain adds a user to c. It returns false if the member is closed.
func (m *member) retain(c *connection) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.refCounts != nil {
		m.refCounts[c]++
	}
	return m.refCounts != nil
}

// release removes a user from c, and closes c if that was its last user.
func (m *member) release(c *connection) {
	m.mu.Lock()
	refs := m.refCounts[c]
	if refs > 1 {
		m.refCounts[c]--
	} else {
		delete(m.refCounts, c)
	}
	m.mu.Unlock()
	if refs == 1 {
		c.close()
	}
}

func (m *member) closed() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.refCounts == nil
}

func (m *member) close() {
	m.mu.Lock()
	open := m.refCounts
	m.refCounts = nil
	m.mu.Unlock()
	for c := range open {
		c.close()
	}
}

// ctxMutex is a mutex whose lock method gives up when its context ends. It is for locks that are
// held across network calls, and so may be held for a long time.
type ctxMutex chan struct{}

func newCtxMutex() ctxMutex { return make(ctxMutex, 1) }

func (t ctxMutex) lock(ctx context.Context) error {
	select {
	case t <- struct{}{}:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (t ctxMutex) unlock() { <-t }
