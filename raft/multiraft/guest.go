package multiraft

import (
	"sync"

	"flotilla/raft/wire"
)

// guest is a proposal that another node forwarded and for which no goroutine waits.
type guest struct {
	mu   sync.Mutex // orders its start, its answer and its caller's leaving
	r    request
	done func(reply []byte, err error)
}

// StartForward is HandleForward for a proposal, without the wait. It keeps nothing of encoded. It calls done once, now or from
// another goroutine; done must not block. leave gives up as the end of a context does, and done has run when it returns.
//
// If the request needs a goroutine, StartForward does nothing and returns nil. HandleForward serves it then.
func (e *Engine) StartForward(_ wire.NodeID, encoded []byte, done func(reply []byte, err error)) (leave func(cause error)) {
	req, err := readForwardRequest(encoded)
	if err != nil || req.op != opPropose || e.closing.Load() {
		return nil
	}
	g := e.lookup(req.group)
	if g == nil || g.clogged() || !g.vetsAtOnce(req.data) { // a slow Vet would hold up the peer's requests for all groups
		return nil
	}
	s := &guest{r: request{group: g.id, g: g, op: opPropose, data: req.data, fromPeer: true}, done: done}
	s.r.tell = s.answered
	s.mu.Lock()
	defer s.mu.Unlock()
	s.r.begin(e, nil)
	s.r.data = nil
	if s.r.local == nil {
		s.finish()
	}
	return s.leave
}

// maxQuickVetBytes is the largest command for which a Vet counts as quick.
const maxQuickVetBytes = 16 << 10

// vetsAtOnce reports whether command is checked without any wait.
func (g *group) vetsAtOnce(command []byte) bool {
	return g.vet == nil || g.quickVet && g.e.cfg.NoGoexit && len(command) <= maxQuickVetBytes
}

func (s *guest) answered(out outcome) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.r.local != nil {
		s.r.answered(out)
		s.finish()
	}
}

func (s *guest) leave(cause error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.r.local != nil {
		s.r.left(s.r.local.leave(s.r.group, cause))
		s.finish()
	}
}

func (s *guest) finish() { s.done(s.r.reply(s.r.out.result, s.r.out.err)) }
