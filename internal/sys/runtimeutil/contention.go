package runtimeutil

import (
	"runtime"
	"sync"
	"time"
)

const (
	// One in mutexFraction waits for a lock is sampled.
	mutexFraction = 10
	// One blocking event is sampled for each blockRate of time spent blocked.
	blockRate = 10 * time.Millisecond
)

// The samplers are package variables because a process has one profiler, which its nodes and their
// callers share.
var mutexes, blocks sampler

// SampleMutexes fills the mutex profile until stop is called.
func SampleMutexes() (stop func()) {
	return mutexes.join(func() func() {
		// A negative argument only reads the rate. Keep a rate that the program has set.
		before := runtime.SetMutexProfileFraction(-1)
		if before == 0 {
			runtime.SetMutexProfileFraction(mutexFraction)
		}
		return func() { runtime.SetMutexProfileFraction(before) }
	})
}

// SampleBlocks fills the block profile until stop is called. The runtime does not expose its rate.
// So if the profile already has samples at the first call, SampleBlocks assumes that the program
// has set its own rate, and leaves it alone.
func SampleBlocks() (stop func()) {
	if programSamplesBlocks() {
		return func() {}
	}
	return blocks.join(func() func() {
		runtime.SetBlockProfileRate(int(blockRate))
		return func() { runtime.SetBlockProfileRate(0) }
	})
}

var programSamplesBlocks = sync.OnceValue(func() bool {
	samples, _ := runtime.BlockProfile(nil)
	return samples > 0
})

// sampler lets recordings overlap: the first switches sampling on, and the last switches it off.
type sampler struct {
	mu         sync.Mutex
	recordings int
	off        func()
}

// join begins a recording, and leave ends it. The first recording calls on, and the last to leave
// calls the function that on returned.
func (s *sampler) join(on func() (off func())) (leave func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.recordings++
	if s.recordings == 1 {
		s.off = on()
	}
	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.recordings--
		if s.recordings == 0 {
			s.off()
		}
	}
}
