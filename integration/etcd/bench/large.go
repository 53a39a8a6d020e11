package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"regexp"
	"strconv"
	"sync"
	"time"

	"flotilla/integration/etcd/rig"
	"flotilla/internal/operator/workload"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"golang.org/x/sync/errgroup"
)

// The scenario "large" looks for costs that grow with the size of a keyspace, or with time. It
// fills a keyspace that is much larger than the nodes' memory, and then updates it at full speed,
// beside watches, compactions and a backup. Midway it kills the leader.
const largeName = "large"

var (
	largeMiB     = flag.Int("large-mib", 4096, "large: MiB of values in the keyspace")
	largeObjects = flag.Int("large-keys", 1_000_000, "large: keys in the keyspace")
	largeWriters = flag.Int("large-clients", 100, "large: clients that compare and put")
	largeFor     = flag.Duration("large-for", 20*time.Minute, "large: length of the load")
	largeStep    = flag.Duration("large-step", time.Minute, "large: time between two lines, and between two compactions if it is 30 s or more")
	memoryMiB    = flag.Int("memory-mib", 1024, "large: --memory of each node of flotilla")
)

const (
	// The keys are divided into largeParts, which are filled concurrently. Each part has
	// watchesPerPart watches, and each key is in exactly one of them.
	largeParts, watchesPerPart = 8, 4
	// gaugeInterval is how often memory, disk space and the backup's lag are sampled.
	gaugeInterval = time.Second
)

// The names of the figures of a step, besides those that all scenarios have.
const (
	nodeMemoryName  = "most MiB of a node"
	nodeDiskName    = "most MiB on a disk"
	nodeWrittenName = "bytes a node writes per request"
	watchLagName    = "watches' p99 ms"
	backupLagName   = "backup's lag s"
	backupSizeName  = "backup's MiB"
)

var largeColumns = []string{
	rateName, p99Name, slowestName, failedName, cpuName, nodeMemoryName, nodeDiskName, nodeWrittenName,
	watchLagName, backupLagName, backupSizeName,
}

// largeKeyspace is the run of "large" on one system.
type largeKeyspace struct {
	*cluster
	system      string
	load        *workload.Load
	backup      largeBackup
	compactions compactProgress
	compactedAt time.Time

	// mu keeps the nodes from being killed or started while they are measured.
	mu sync.Mutex
	// killed is what the process of the killed node had used.
	killed usage
}

// large runs the systems that -only chooses, one after the other.
func large(ctx context.Context) error {
	chosen, err := regexp.Compile(*only)
	if err != nil {
		return fmt.Errorf("-only: %w", err)
	}
	var errs []error
	for _, s := range tableSystems(nil) {
		if !chosen.MatchString(s.name) {
			continue
		}
		if s.Server == rig.Etcd {
			s.Flags = append(s.Flags, "--quota-backend-bytes", strconv.FormatInt(ampleQuota(*largeMiB), 10))
		} else {
			s.Flags = append(s.Flags, "--memory", fmt.Sprint(*memoryMiB, "MiB"))
		}
		err := withCluster(ctx, s.Options, func(ctx context.Context, c *cluster) error {
			return (&largeKeyspace{cluster: c, system: s.name}).run(ctx)
		})
		if err != nil {
			err = fmt.Errorf("%s: %w", s.name, err)
		}
		errs = append(errs, err)
	}
	if len(errs) == 0 {
		return fmt.Errorf("-only: no system matches %q", *only)
	}
	return errors.Join(errs...)
}

func (k *largeKeyspace) run(ctx context.Context) (err error) {
	if _, err := k.prepareFill(ctx, *largeMiB); err != nil {
		return err
	}
	k.load, err = k.newUpdates()
	if err != nil {
		return err
	}
	defer k.load.Close()

	began := time.Now()
	if err := k.load.Prepare(ctx); err != nil {
		return fmt.Errorf("fill: %w", err)
	}
	seconds := time.Since(began).Seconds()
	fmt.Printf("%s: filled in %.1f s\n\n", k.system, seconds)
	filledAt, err := k.revision(ctx)
	if err := errors.Join(err, k.record("fill", sample{secondsName: seconds})); err != nil {
		return err
	}

	k.backup, err = k.startBackup(ctx)
	if err != nil {
		return err
	}
	if err := errors.Join(k.playSteps(ctx), k.backup.stop()); err != nil {
		return err
	}
	return k.check(ctx, filledAt)
}

// newUpdates returns the load, which is the transaction with which Kubernetes updates an object.
func (k *largeKeyspace) newUpdates() (*workload.Load, error) {
	var parts []workload.Tenant
	for i := range largeParts {
		part := k.pool.asOneTenant()[0]
		part.Subprefix = fmt.Sprint(i, "/")
		parts = append(parts, part)
	}
	mix := workload.Mix{
		Keys:       max(1, *largeObjects/largeParts),
		ValueBytes: *largeMiB << 20 / *largeObjects,
		Watches:    watchesPerPart,
		Requests:   []workload.Request{{Kind: workload.Update, Rate: 1}},
	}
	return workload.New(workload.Config{Mix: mix, Prefix: keyPrefix, Clients: *largeWriters, Timeout: rig.Timeout}, parts)
}

func (k *largeKeyspace) revision(ctx context.Context) (revision int64, err error) {
	err = rig.Eventually(ctx, func(ctx context.Context) error {
		r, err := k.root.Get(ctx, loadPrefix)
		if err == nil {
			revision = r.Header.Revision
		}
		return err
	})
	return revision, err
}

// playSteps runs the load, and the outage beside its second half.
func (k *largeKeyspace) playSteps(ctx context.Context) error {
	fmt.Print(tableLine(append([]string{k.system + ", until"}, largeColumns...)), "|---|")
	for range largeColumns {
		fmt.Print("--:|")
	}
	fmt.Println()

	var back sample
	all, running := errgroup.WithContext(ctx)
	all.Go(func() error {
		steps := max(1, int(*largeFor / *largeStep))
		for i := range steps {
			profile := fmt.Sprint(largeName, ".", k.system, i+1)
			if i == steps/2 {
				profile = "" // A profile would end with its node.
				all.Go(func() (err error) {
					back, err = k.outage(running)
					return err
				})
			}
			if err := k.playStep(running, time.Duration(i+1)**largeStep, profile); err != nil {
				return err
			}
		}
		return nil
	})
	if err := all.Wait(); err != nil {
		return err
	}
	fmt.Printf("\n%s: after kill -9 and %v, the former leader served in %.1f s, and caught up in %.1f s\n",
		k.system, downTime(), back[servesName], back[caughtUpName])
	return k.record("restart", back)
}

// playStep runs the load for one step, and prints its line. The step begins with a compaction up to
// the beginning of the step before.
func (k *largeKeyspace) playStep(ctx context.Context, until time.Duration, profile string) error {
	figures := sample{}
	before, err := k.used()
	if err != nil {
		return err
	}
	endProfiles := k.profile(profile)
	var played workload.Result
	_, err = peakDuring(gaugeInterval, func() (float64, error) { return 0, k.raisePeaks(ctx, figures) }, func() error {
		var both errgroup.Group
		both.Go(func() error { return k.compact(ctx) })
		both.Go(func() (err error) {
			played, err = k.load.Play(ctx, *largeStep)
			return err
		})
		return both.Wait()
	})
	after, usageErr := k.used()
	if err := errors.Join(err, usageErr, endProfiles()); err != nil {
		return err
	}

	requests := float64(max(1, played.All.Count))
	figures[rateName] = played.Rate()
	figures[p99Name] = inMs(played.All.P99)
	figures[slowestName] = inMs(played.All.Max)
	figures[failedName] = float64(played.Failed)
	figures[watchLagName] = inMs(played.Events.P99)
	figures[cpuName] = (after.cpuSeconds - before.cpuSeconds) * 1e6 / requests
	figures[nodeWrittenName] = (after.writtenMiB - before.writtenMiB) * (1 << 20) / requests / float64(k.Nodes)

	cells := []string{until.String()}
	for _, name := range largeColumns {
		cells = append(cells, rounded(figures[name]))
	}
	fmt.Print(tableLine(cells))
	for cause, n := range played.Causes {
		fmt.Printf("  %d failed: %s\n", n, cause)
	}
	return k.record("until "+until.String(), figures)
}

// minHistory is the least time between two turns of compacting, and so the least history that
// stays. A watch whose node is killed needs that history to resume. Without it, the watch would be
// cancelled in either system, and the run could not check its events.
const minHistory = 30 * time.Second

// compact makes a turn of compacting. It tries again, because an attempt fails if its node is
// killed.
func (k *largeKeyspace) compact(ctx context.Context) error {
	if time.Since(k.compactedAt) < minHistory {
		return nil
	}
	return rig.Eventually(ctx, func(ctx context.Context) error {
		progress := k.compactions
		err := k.compactTurn(ctx, &progress)
		if err != nil && !errors.Is(err, rpctypes.ErrCompacted) {
			return err
		}
		k.compactions, k.compactedAt = progress, time.Now()
		return nil
	})
}

// used returns the CPU time and the writes of all processes that the nodes have had.
func (k *largeKeyspace) used() (usage, error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	u, err := k.usage()
	u.cpuSeconds += k.killed.cpuSeconds
	u.writtenMiB += k.killed.writtenMiB
	return u, err
}

// raisePeaks samples the gauges, and keeps the highest value of each in peaks.
func (k *largeKeyspace) raisePeaks(ctx context.Context, peaks sample) error {
	raise := func(name string, value float64) { peaks[name] = max(peaks[name], value) }
	raise(backupLagName, k.backup.lag(ctx).Seconds())
	backupMiB, err := folderMiB(k.backupDir())
	if err != nil {
		return err
	}
	raise(backupSizeName, backupMiB)

	k.mu.Lock()
	defer k.mu.Unlock()
	for _, m := range k.Members {
		u, usageErr := usageOf([]*rig.Member{m})
		diskMiB, diskErr := folderMiB(m.Data)
		if err := errors.Join(usageErr, diskErr); err != nil {
			return err
		}
		raise(nodeMemoryName, u.anonymousMiB)
		raise(nodeDiskName, diskMiB)
	}
	return nil
}

// check compares the keys and the events with the acknowledged writes. A write that has failed may
// or may not have an event, and could so hide a missing one. But each write that has taken effect
// has made one revision since filledAt, which gives the exact number.
func (k *largeKeyspace) check(ctx context.Context, filledAt int64) error {
	checked, err := k.load.Check(ctx)
	if err != nil {
		return err
	}
	revision, err := k.revision(ctx)
	if err != nil {
		return err
	}
	if checked.Events != revision-filledAt {
		return fmt.Errorf("the watches got %d events for %d revisions", checked.Events, revision-filledAt)
	}
	fmt.Printf("%s: all %d keys and %d events are right\n\n", k.system, checked.Keys, checked.Events)
	return nil
}

func (k *largeKeyspace) record(name string, figures sample) error {
	size := fmt.Sprintf("%d keys, %d MiB", *largeObjects, *largeMiB)
	return record(subject{Scenario: largeName, Load: name, Setting: setting(size), System: k.system}, figures)
}
