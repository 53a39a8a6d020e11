//go:build manual

package restores

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"time"

	"flotilla/integration/etcd/rig"
	"flotilla/integration/internal/testbed"
	"flotilla/internal/testutil/poll"
)

// controllerProgram is $CONTROLLER_BIN, or else built from this tree.
var controllerProgram = testbed.NewProgram("controller", func() (string, error) {
	return testbed.Build(".", "-C", repository+"/deploy/controller")
})

// startController returns once the controller leads and has read the cluster.
func (s *site) startController() {
	s.launchController()
	s.awaitMetrics("lead", func(m map[string]float64) bool {
		return m["flotilla_controller_last_poll_timestamp_seconds"] > 0 &&
			m["controller_runtime_max_concurrent_reconciles"] > 0
	})
}

func (s *site) launchController() {
	bin, err := controllerProgram.Path()
	s.must(err)
	s.controller, err = testbed.StartProcess(bin, s.cluster.Path("controller.log"),
		"--namespace="+s.release, "--watch-namespaces="+strings.Join(s.namespaces, ","),
		"--limits="+s.cluster.Path("limits.json"),
		"--endpoints="+s.node.Peer, "--tls-dir="+s.cluster.AdminCertificate(), "--health-listen=0",
		"--metrics-listen="+s.metricsAddr)
	s.must(err)
}

// await repeats try until it succeeds, while the controller runs. On a busy machine a controller
// can lose its Lease and exit. It is then started again, as a kubelet would. Any other exit ends
// the round.
func (s *site) await(try func(context.Context) error) {
	s.t.Helper()
	s.must(poll.Every(sampleInterval).For(rig.Timeout).Retry(s.ctx, func(ctx context.Context) error {
		moment, cancel := context.WithTimeout(ctx, time.Millisecond)
		defer cancel()
		if exit, err := s.controller.Wait(moment); err == nil {
			if !strings.Contains(exit.LastLines, "leader election lost") {
				s.t.Fatalf("the controller has ended with code %d: %s", exit.Code, exit.LastLines)
			}
			s.t.Log("the controller has lost its Lease, and is started again")
			s.killController()
			s.launchController()
		}
		return try(ctx)
	}))
}

// stopController sends SIGTERM. The controller then releases its Lease.
func (s *site) stopController() {
	ctx, cancel := context.WithTimeout(s.ctx, rig.Timeout)
	defer cancel()
	_, err := s.controller.Stop(ctx)
	s.must(err)
	s.controller = nil
}

// killController also deletes the Lease, so that the next controller need not wait for it
// to expire.
func (s *site) killController() {
	s.must(s.controller.Kill())
	s.controller = nil
	s.must(s.api.Send(s.ctx, http.MethodDelete, string(leasesIn(s.release)), ""))
}

// awaitIdle returns when two samples in a row show a controller with nothing to do. Retries and
// polls may still come later.
func (s *site) awaitIdle() {
	wasIdle := false
	s.awaitMetrics("become idle", func(m map[string]float64) bool {
		idle := m["workqueue_depth"]+m["controller_runtime_active_workers"] == 0
		done := idle && wasIdle
		wasIdle = idle
		return done
	})
}

func (s *site) awaitMetrics(what string, done func(map[string]float64) bool) {
	s.await(func(ctx context.Context) error {
		metrics, err := s.readMetrics(ctx)
		if err == nil && done(metrics) {
			return nil
		}
		return errors.Join(
			fmt.Errorf("the controller does not %s: see %s", what, s.cluster.Path("controller.log")),
			err,
		)
	})
}

// readMetrics returns the sum of the samples of each metric of the controller.
func (s *site) readMetrics(ctx context.Context) (map[string]float64, error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+s.metricsAddr+"/metrics", nil)
	if err != nil {
		return nil, err
	}

	answer, err := (&http.Transport{DisableKeepAlives: true, DisableCompression: true}).RoundTrip(request)
	if err != nil {
		return nil, err
	}
	defer answer.Body.Close()

	body, err := io.ReadAll(answer.Body)
	if err != nil {
		return nil, err
	}

	sums := map[string]float64{}
	for line := range strings.SplitSeq(string(body), "\n") {
		if value, err := strconv.ParseFloat(line[strings.LastIndexByte(line, ' ')+1:], 64); err == nil {
			sums[line[:strings.IndexAny(line, "{ ")]] += value
		}
	}
	return sums, nil
}
