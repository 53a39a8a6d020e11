package etcd

import (
	"fmt"
	"slices"
	"sync"
	"time"

	"flotilla/client/protocol"
)

// A certificate for one keyspace reaches that one under every host name. If the host names another keyspace, the client was probably
// given the wrong certificate, and its data goes where nobody looks for it. This file tells the operator.

const (
	// misdialMemory is how long the finding stays after the last such call.
	misdialMemory = time.Hour
	// maxMisdials bounds the findings of one node, and maxMisdialsOfOne those that one keyspace's certificates can cause.
	maxMisdials, maxMisdialsOfOne = 16, 2
)

// misdial says that a certificate for the keyspace certified was used under the host name of the keyspace dialled.
type misdial struct {
	certified, dialled string
	last               time.Time
}

// misdials are the recent ones at this node. The zero value is ready, and safe for concurrent use.
type misdials struct {
	mu   sync.Mutex
	list []misdial
}

// noteMisdial records the call if it has dialled another keyspace than that of its certificate.
func (c *call) noteMisdial() {
	if c.conn.serverName == "" {
		return
	}
	host := c.conn.named.Load()
	if host == nil {
		name, _ := c.server.keyspaceIn(c.dialled())
		host = &hostChoice{c.authority, name}
		c.conn.named.Store(host)
	}
	if certified := c.conn.rights.Keyspace; host.keyspace != certified {
		if _, exists := c.server.host.View().Keyspace(host.keyspace); exists {
			c.server.misdials.add(misdial{certified, host.keyspace, time.Now()})
		}
	}
}

func (m *misdials) add(d misdial) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.expire()
	ofSame := 0
	for i, old := range m.list {
		if old.certified != d.certified {
			continue
		}
		if ofSame++; old.dialled == d.dialled {
			m.list[i] = d
			return
		}
	}
	if len(m.list) < maxMisdials && ofSame < maxMisdialsOfOne {
		m.list = append(m.list, d)
	}
}

// expire drops the old entries. The caller holds m.mu.
func (m *misdials) expire() {
	m.list = slices.DeleteFunc(m.list, func(d misdial) bool { return time.Since(d.last) > misdialMemory })
}

func (s *Server) misdialFindings() (found []protocol.Finding) {
	s.misdials.mu.Lock()
	defer s.misdials.mu.Unlock()
	s.misdials.expire()
	for _, d := range s.misdials.list {
		found = append(found, protocol.Finding{
			Level: protocol.LevelWarning, Code: "keyspace_mismatch", Node: s.host.NodeID(),
			Text: fmt.Sprintf("a client of node %d dials keyspace %s with a certificate for keyspace %s, so it reads and writes %[3]s",
				s.host.NodeID(), d.dialled, d.certified),
			Next: fmt.Sprintf("have it dial the host name of %s, or copy its keys and give it a certificate of `flotilla cert client --keyspace %s`",
				d.certified, d.dialled),
		})
	}
	return found
}
