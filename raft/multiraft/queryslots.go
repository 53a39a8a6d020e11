package multiraft

import "context"

// querySlots bounds the concurrent queries of one machine.
//
// Invariant: a running query holds a slot of all. A scan also holds one of scans, which it takes
// first, so that it keeps no other query out while it waits.
type querySlots struct {
	all, scans chan struct{}
	stopped    <-chan struct{} // closed when the engine stops
}

func newQuerySlots(stopped <-chan struct{}) *querySlots {
	return &querySlots{
		all:     make(chan struct{}, maxConcurrentQueries),
		scans:   make(chan struct{}, maxConcurrentScans),
		stopped: stopped,
	}
}

// enter takes the slots that a query needs, which leave frees. It returns false if ctx ends or the
// engine stops first.
func (s *querySlots) enter(ctx context.Context, isScan bool) bool {
	if isScan && !s.take(ctx, s.scans) {
		return false
	}
	entered := s.take(ctx, s.all)
	if isScan && !entered {
		<-s.scans
	}
	return entered
}

func (s *querySlots) leave(isScan bool) {
	<-s.all
	if isScan {
		<-s.scans
	}
}

func (s *querySlots) take(ctx context.Context, slots chan<- struct{}) bool {
	select {
	case slots <- struct{}{}:
		return true
	case <-ctx.Done():
		return false
	case <-s.stopped:
		return false
	}
}

// excludeReaders waits until no concurrent query is running, by taking all slots of g.readers. No
// query begins until release is called. Only the applier may call excludeReaders.
func (g *group) excludeReaders() (release func()) {
	if g.readers == nil {
		return func() {}
	}
	for range maxConcurrentQueries {
		g.readers.all <- struct{}{}
	}
	return func() {
		for range maxConcurrentQueries {
			<-g.readers.all
		}
	}
}
