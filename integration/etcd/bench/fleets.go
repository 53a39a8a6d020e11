package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"flotilla/internal/operator/workload"
)

var (
	fleetTenants = flag.String("tenants", "1,10,30", "fleets: numbers of tenants; 1000/50 means that 50 of 1,000 have the load, and the others rest")
	fleetLoads   = flag.String(
		"loads",
		"rest,puts,idle,busy",
		"fleets, chart: loads of a tenant; idle and busy are those of a kube-apiserver",
	)
	maxEtcds     = flag.Int("etcds", 30, "fleets: with more tenants than this, flotilla is measured alone; an etcd takes 400 MB of the disk")
	inactiveKeys = flag.Int("resting-keys", 10, "fleets: keys of a tenant that rests")
	resumeWarmUp = flag.Duration("recover", 5*time.Second, "fleets: time under load between a pause and a measurement")
)

// tenantLoads maps each value of -loads to the title of its table and to the requests that each
// active tenant sends.
var tenantLoads = map[string]struct {
	title string
	mix   workload.Mix
}{
	"rest": {title: "At rest"},
	"puts": {"10 puts of 1 KiB a second each", workload.Mix{
		Connections: 1,
		Keys:        100,
		ValueBytes:  1024,
		Requests:    []workload.Request{{Kind: workload.Put, Rate: 10}},
	}},
	"idle": {"An idle kube-apiserver each", workload.KubernetesIdle()},
	"busy": {"A busy kube-apiserver each", workload.KubernetesBusy()},
}

// fleets measures what it costs to serve N tenants. It compares N keyspaces on three nodes of
// flotilla with N etcd clusters of three processes each.
//
// It prints one table for each combination of a load and a number of tenants, such as "busy, 30
// tenants". The code calls such a combination a cell. Both systems run on the same three simulated
// machines (see site), and are measured in several rounds.
func fleets(ctx context.Context) error {
	cells, err := parseCells(*fleetLoads, *fleetTenants)
	if err != nil {
		return err
	}
	if err := checkOpenFiles(cells, *maxEtcds); err != nil {
		return err
	}

	return withSite(func(s *site) error {
		for _, cell := range cells {
			cell.Setting = s.setting
			fmt.Printf("\n### %s, %s\n\n", tenantLoads[cell.Load].title, cell.size())
			if err := compareFleets(ctx, s, cell); err != nil {
				return fmt.Errorf("%s, %s: %w", cell.Load, cell.size(), err)
			}
		}
		return nil
	})
}

// parseCells reads the flags -loads and -tenants, and returns a cell for each combination of a load
// and a number of tenants.
func parseCells(loads, sizes string) (cells []subject, err error) {
	for load := range strings.SplitSeq(loads, ",") {
		if _, ok := tenantLoads[load]; !ok {
			return nil, fmt.Errorf("-loads: %q is none of %v", load, slices.Sorted(maps.Keys(tenantLoads)))
		}
		for size := range strings.SplitSeq(sizes, ",") {
			tenants, active, err := parseFleetSize(size)
			if err != nil {
				return nil, err
			}
			if load == "rest" {
				active = 0
			}

			cells = append(cells, subject{
				Scenario: "fleets",
				Load:     load,
				Tenants:  tenants,
				Active:   active,
			})
		}
	}
	return cells, nil
}

// parseFleetSize reads one item of -tenants. "1000/50" means 1,000 tenants, 50 of them active. With
// "30", all are active.
func parseFleetSize(size string) (tenants, active int, err error) {
	all, some, partly := strings.Cut(size, "/")
	if !partly {
		some = all
	}
	tenants, tenantsErr := strconv.Atoi(all)
	active, activeErr := strconv.Atoi(some)
	if tenantsErr != nil || activeErr != nil || active < 1 || active > tenants {
		return 0, 0, fmt.Errorf("-tenants: %q is not like 30 or 1000/50", size)
	}
	return tenants, active, nil
}

// checkOpenFiles returns an error if a cell needs more open files than this process may have. Such
// a cell would otherwise fail much later, and only with a timeout.
func checkOpenFiles(cells []subject, maxEtcds int) error {
	var limit syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit); err != nil {
		return err
	}
	// Besides the connections, allow 15 files for each etcd cluster and 200 for everything else.
	const otherFiles, perEtcd = 200, 15
	for _, cell := range cells {
		files := cell.Active * tenantLoads[cell.Load].mix.Connections
		if cell.Tenants <= maxEtcds {
			// Both systems are measured, so each connection exists twice.
			files = 2*files + perEtcd*cell.Tenants
		}
		if uint64(files+otherFiles) > limit.Cur {
			return fmt.Errorf("%s, %s: the clients need %d open files and may have %d; raise ulimit -n",
				cell.Load, cell.size(), files+otherFiles, limit.Cur)
		}
	}
	return nil
}

// size describes the number of tenants, as in "1000 tenants, 50 active".
func (s subject) size() string {
	switch {
	case s.Tenants == 1:
		return "1 tenant"
	case s.Active > 0 && s.Active < s.Tenants:
		return fmt.Sprintf("%d tenants, %d active", s.Tenants, s.Active)
	}
	return fmt.Sprint(s.Tenants, " tenants")
}

// compareFleets measures one cell on both systems, in alternating rounds. ours is the deployment of
// flotilla, and theirs that of etcd, which is left out if the cell has more tenants than -etcds.
//
// Only one system runs at a time, because 30 etcd clusters use a whole core even without load. The
// other system is paused rather than stopped, because after a restart it would need time to
// settle again.
func compareFleets(ctx context.Context, s *site, cell subject) (err error) {
	ours := &deployment{system: systems[0], site: s, cell: cell}
	theirs := &deployment{system: systems[1], site: s, cell: cell}
	defer func() { err = errors.Join(err, ours.close(), theirs.close()) }()
	if err := ours.start(ctx); err != nil {
		return err
	}

	// Run the load for the time -settle before measuring, because a keyspace writes to its file for
	// the first time only after 30 to 90 s. etcd does so every 100 ms, and needs no such wait.
	if _, err := ours.play(ctx, *settle); err != nil {
		return err
	}

	// order has the systems in the order of the next round. The first one is running, and the other
	// is paused.
	order := []*deployment{ours}
	if cell.Tenants <= *maxEtcds {
		if err := errors.Join(ours.pause(), theirs.start(ctx)); err != nil {
			return err
		}
		order = []*deployment{theirs, ours}
	}

	for round := range *rounds {
		isLast := round == *rounds-1
		if err := measureInTurn(ctx, order, isLast); err != nil {
			return err
		}
		// Let the system that ran last go first in the next round. That is fair to both, and needs
		// only half as many pauses.
		slices.Reverse(order)
	}
	printFleets(ours, theirs)
	return nil
}

// measureInTurn measures one round of each system in order. The first system is running, and the
// other, if any, is paused. After the last round, it also verifies the tenants' keys and events.
func measureInTurn(ctx context.Context, order []*deployment, isLast bool) error {
	for i, dep := range order {
		var err error
		if i > 0 {
			err = order[0].pause()
		}
		if err == nil {
			err = dep.measureRound(ctx) // resumes dep
		}
		if err == nil && isLast {
			err = dep.finish(ctx)
		}
		if err != nil {
			return fmt.Errorf("%s: %w", dep.system.Name, err)
		}
	}
	return nil
}

// printFleets prints the table of one cell, with a row for each system. Most columns are medians
// over the rounds. Some are means, because a median would hide work that occurs in only a
// few rounds.
func printFleets(all ...*deployment) {
	fmt.Println(
		"\n| system | cores | mean cores | CPU per request, µs | anonymous MiB | proportional MiB | mean syncs/s | mean KiB/s written " +
			"| requests/s | p99, ms | remarks |\n" + strings.Repeat("|---", 11) + "|",
	)
	for _, dep := range all {
		if len(dep.samples) == 0 {
			continue
		}
		r := newRow(dep.cell, dep.samples)
		fmt.Printf("| %s |\n", strings.Join([]string{
			dep.system.Name, r.Median.text(coresName), r.Mean.text(coresName), r.Median.text(cpuName),
			r.Median.text(anonymousName),
			r.Median.text(proportionalName), r.Mean.text(syncsName), r.Mean.text(writtenName), r.Median.text(rateName),
			r.Median.text(p99Name), r.remarks(),
		}, " | "))
	}
}

// remarks says in how many rounds the system did not keep up with the rate of requests (was
// saturated), and how many requests failed. It gets these totals by multiplying the means per round
// by the number of rounds.
func (r row) remarks() string {
	var remarks []string
	rounds := float64(len(r.Samples))
	if share := r.Mean[saturatedName]; share > 0 {
		remarks = append(remarks, fmt.Sprintf("saturated in %.0f of %.0f rounds", share*rounds, rounds))
	}
	if failed := r.Mean[failedName]; failed > 0 {
		remarks = append(remarks, fmt.Sprintf("%.0f requests failed", failed*rounds))
	}
	return strings.Join(remarks, ", ")
}
