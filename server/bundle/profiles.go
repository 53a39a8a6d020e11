package bundle

import (
	"bytes"
	"context"
	"runtime/pprof"
	"time"

	"golang.org/x/sync/singleflight"

	"flotilla/internal/sys/runtimeutil"
	"flotilla/internal/util/syncutil"
)

// MaxProfile is the longest time for which a profile is recorded, so that the recording ends well
// within one request.
const MaxProfile = 20 * time.Second

// timedProfiles maps the name of a file to the function that makes it, for the profiles that are
// recorded over a length of time.
var timedProfiles = map[string]func(context.Context, time.Duration) ([]byte, error){
	"cpu.pprof":   recordCPU,
	"mutex.pprof": recordMutex,
}

// profilesInFlight merges concurrent requests for one of timedProfiles. It is a package variable
// because a process has one profiler, which the nodes of `flotilla dev` must share.
var profilesInFlight singleflight.Group

func recordCPU(ctx context.Context, length time.Duration) ([]byte, error) {
	var b bytes.Buffer
	if err := pprof.StartCPUProfile(&b); err != nil {
		return nil, err
	}
	err := syncutil.Sleep(ctx, length)
	pprof.StopCPUProfile()
	return b.Bytes(), err
}

func recordMutex(ctx context.Context, length time.Duration) ([]byte, error) {
	// Turn the sampling of mutexes on now, and off again on return.
	defer runtimeutil.SampleMutexes()()
	if err := syncutil.Sleep(ctx, length); err != nil {
		return nil, err
	}
	return profile("mutex", 0)()
}

// profile returns a function that encodes the runtime's profile of this name. debug must be 0 or 1:
// level 2 shows the arguments of calls, and stops the process while it prints every goroutine.
func profile(name string, debug int) func() ([]byte, error) {
	return func() ([]byte, error) {
		var b bytes.Buffer
		err := pprof.Lookup(name).WriteTo(&b, debug)
		return b.Bytes(), err
	}
}
