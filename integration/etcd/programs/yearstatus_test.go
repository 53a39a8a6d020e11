//go:build programs && linux && manual

package programs

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	"flotilla/client/protocol"
)

// status returns what `flotilla status` prints.
func (y *year) status() (status protocol.Status, err error) {
	printed, err := y.try(y.operator("status", "-o", "json")...)
	if err == nil {
		err = json.Unmarshal([]byte(printed), &status)
	}
	return status, err
}

// startMonitor looks at the status all year, and prints how it changes. Dead machines and the
// bucket cause findings. One about a certificate fails the year, because it would call somebody
// for nothing.
func (y *year) startMonitor() (stop func()) {
	last := ""
	return y.repeat(5*time.Second, func(context.Context) {
		var status protocol.Status
		answered := y.ledger.request("status", func() (err error) {
			status, err = y.status()
			return err
		})
		if !answered {
			return
		}

		var codes []string
		for _, f := range status.Findings {
			codes = append(codes, f.Code)
			if strings.Contains(f.Code, "certificate") && !strings.Contains(last, f.Code) {
				y.Errorf("at %s status has %s: %s", time.Now().Format(time.TimeOnly), f.Code, f.Text)
			}
		}
		slices.Sort(codes)
		if now := fmt.Sprint(status.Verdict, " ", slices.Compact(codes)); now != last {
			y.say("status: %s", now)
			last = now
		}
	})
}

// judgeStatus waits for a healthy cluster without a finding, whose members are the last machines.
func (y *year) judgeStatus() {
	y.await("status is healthy with no finding", func() error {
		status, err := y.status()
		if err != nil {
			return err
		}
		if status.Verdict != protocol.Healthy || len(status.Findings) > 0 {
			return fmt.Errorf("it is %s: %+v", status.Verdict, status.Findings)
		}
		if status.Summary.Nodes != len(y.machines) {
			return fmt.Errorf("it has the nodes %+v", status.Nodes)
		}
		return nil
	})
}
