package serve

import (
	"errors"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"

	"flotilla/quictransport/pki"
)

func TestAStartWaitsOnlyForWhatARenewalMends(t *testing.T) {
	fault := func(f pki.Fault) error { return &pki.Error{Fault: f, Path: "node.crt"} }
	expired, mismatch, other := fault(pki.FaultExpired), fault(pki.FaultKeyMismatch), errors.New("disk")
	// Each row has the results of the tries. The last is that of the start.
	for name, results := range map[string][]error{
		"renewed":             {expired, expired, nil},
		"renewed in two runs": {expired, mismatch, nil},
		"clock is behind":     {fault(pki.FaultNotYetValid), nil},
		"another fault later": {expired, other},
		"wrong key":           {mismatch},
		"a peer has expired":  {&pki.Error{Fault: pki.FaultExpired}},
	} {
		synctest.Test(t, func(t *testing.T) {
			var logged strings.Builder
			log := slog.New(slog.NewTextHandler(&logged, nil))
			n := servedNode{log: log, supervisor: &systemd{log: log}}
			tries := 0
			err := n.awaitRenewal(t.Context(), results[0], func() error {
				tries++
				return results[tries]
			})
			last := len(results) - 1
			if err != results[last] || tries != last || strings.Count(logged.String(), "node.crt") < last {
				t.Errorf("%s: %v after %d more tries, with the log:\n%s", name, err, tries, &logged)
			}
		})
	}
}
