package bench

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"runtime/pprof"
	"slices"
	"strings"
	"time"

	"flotilla/integration/peers/system"
)

// leadersStableFor is how long the leaders of a new cluster must stay the same before the cluster
// is measured.
const leadersStableFor = 500 * time.Millisecond

// warmUp is the load that runs before the first measured load of a cluster, so that the cluster's
// files and heap have already grown. It is 1,024 clients that write to one group.
var warmUp = shape{Kind: kindWrite, Groups: 1, Busy: 1, Clients: 1024}

// settings holds the values of the flags that a job needs:
//   - Time is how long a load is measured, and Idle is how long an idle cluster is measured.
//   - Settle is how long the cluster rests before a measurement that needs it idle.
//   - Timeout is the margin that timeLimit adds to these times.
//   - Dir is the directory below which the data is kept. Profiles is the directory for CPU
//     profiles, or "".
type settings struct {
	Time, Idle, Settle, Timeout time.Duration
	Dir, Profiles               string
}

// timeLimit returns the time limit for starting a cluster, and also for measuring one shape.
func (s *settings) timeLimit() time.Duration { return s.Timeout + s.Settle + max(s.Idle, 3*s.Time) }

// warmUpTime returns how long a load runs before its measurement begins.
func (s *settings) warmUpTime() time.Duration { return min(s.Time/5, time.Second) }

// job is one run of the benchmark on one cluster. It starts a cluster of one system, which is one
// of the Raft implementations that are compared. It then measures some shapes, which are kinds of
// load, and prints a sample, the measured figures, for each. Each job runs in a process of its own,
// which gets the exported fields as JSON.
//
// Most shapes send requests for a fixed time. Two need a cluster that has rested: kindIdle measures
// it without any requests, and kindWake measures the first writes after the rest.
type job struct {
	settings
	System string
	Shapes []shape // all with the same setup
	// NodeDirs has the directory of each node.
	NodeDirs []string

	// older is the path of another build of the benchmark, if that is to run the job.
	older string

	cluster system.Cluster
	// leaders has the node that leads each group.
	leaders       []int
	startDuration time.Duration // the time from the start until the leaders stopped changing
	lastLoadEnded time.Time     // when the last load ended
	warm          bool          // the cluster has had a load
}

func (j *job) String() string { return fmt.Sprintf("%s, %v", j.label(), j.Shapes) }

// label returns the name under which the job's samples are reported.
func (j *job) label() string {
	if j.older != "" {
		return olderName
	}
	return j.System
}

// serveJob is the main function of a job's process. encoded is the job as JSON, and known lists the
// systems that it may name.
func serveJob(encoded string, known []system.System) error {
	var j job
	if err := json.Unmarshal([]byte(encoded), &j); err != nil {
		return err
	}

	chosen, err := choose(known, j.System)
	if err != nil {
		return err
	}
	if err := j.start(chosen[0]); err != nil {
		return err
	}

	for _, s := range j.Shapes {
		result, err := j.measure(s)
		if err != nil {
			return fmt.Errorf("%v: %w", s, err)
		}
		if err := json.NewEncoder(os.Stdout).Encode(result); err != nil {
			return err
		}
	}
	return nil
}

func (j *job) start(sys system.System) (err error) {
	ctx, cancel := context.WithTimeout(context.Background(), j.timeLimit())
	defer cancel()
	began := time.Now()
	j.cluster, err = sys.Start(ctx, j.NodeDirs, j.Shapes[0].Groups)
	if err != nil {
		return err
	}
	err = j.findLeaders(ctx)
	// findLeaders returns only when the leaders have not changed for the duration leadersStableFor.
	// That wait is not part of the start.
	j.startDuration = time.Since(began) - leadersStableFor
	j.lastLoadEnded = time.Now()
	return err
}

// findLeaders updates j.leaders. It returns immediately if they are unchanged. Otherwise it waits
// until every group has a leader, and none has changed for the duration leadersStableFor.
func (j *job) findLeaders(ctx context.Context) error {
	// changed is when the leaders last changed. It stays the zero time, which is long ago, if
	// j.leaders still lead.
	var changed time.Time
	return system.Await(ctx, "steady leaders", func() bool {
		if now := j.cluster.Leaders(); now == nil || !slices.Equal(now, j.leaders) {
			j.leaders, changed = now, time.Now()
		}
		return time.Since(changed) >= leadersStableFor
	})
}

// measure measures one shape. Before a shape that needs an idle cluster, it lets the cluster rest.
// Before the first load, it warms the cluster up.
func (j *job) measure(s shape) (sample, error) {
	ctx, cancel := context.WithTimeout(context.Background(), j.timeLimit())
	defer cancel()
	if s.Kind == kindIdle || s.Kind == kindWake {
		time.Sleep(j.Settle - time.Since(j.lastLoadEnded))
	} else if !j.warm {
		j.warm = true
		if err := drive(ctx, j.clients(warmUp), j.warmUpTime(), (*client).write); err != nil {
			return nil, err
		}
	}

	if err := j.findLeaders(ctx); err != nil {
		return nil, err
	}
	if j.Profiles != "" {
		f, err := os.Create(filepath.Join(j.Profiles, j.System+"-"+strings.ReplaceAll(s.String(), "/", "-")+".pprof"))
		if err != nil {
			return nil, err
		}
		defer f.Close()
		if err := pprof.StartCPUProfile(f); err != nil {
			return nil, err
		}
		defer pprof.StopCPUProfile()
	}

	if s.Kind == kindIdle {
		return j.measureIdle(), nil
	}
	defer func() { j.lastLoadEnded = time.Now() }()
	if s.Kind == kindWake {
		return j.measureWake(ctx, s)
	}
	return j.measureLoad(ctx, s)
}
