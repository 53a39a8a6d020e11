package declared

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"time"

	"flotilla/internal/admin/ops"
	"flotilla/internal/util/syncutil"
	"flotilla/internal/util/textutil"
)

// quotaPoll is how often awaitQuota asks for a keyspace's present quota.
const quotaPoll = 250 * time.Millisecond

// QuotaError lists the changes that are refused because they would lower a quota below the size of
// its keyspace. Keyspace.ForceQuota allows one.
type QuotaError []ops.QuotaChange

// Error has a line for each of the first keyspaces, and counts the others.
func (e QuotaError) Error() string {
	var lines []string
	for _, c := range e[:min(len(e), maxMistakes)] {
		lines = append(lines, c.Refusal())
	}
	if more := len(e) - len(lines); more > 0 {
		lines = append(lines, fmt.Sprintf("and %d more", more))
	}
	return strings.Join(lines, "\n")
}

// Err returns e, or nil if it is empty.
func (e QuotaError) Err() error {
	if len(e) == 0 {
		return nil
	}
	return e
}

// changeQuota plans the change to the quota that want declares. current is the present quota, or 0
// if no replica has reported it yet. size is the keyspace's present size.
func (p *planner) changeQuota(when phase, want *Keyspace, current, size int64) {
	// There is nothing to do if the file declares no quota, or the present one. Check this before
	// ParseQuota, since a program may have set a quota that ParseQuota refuses.
	if n, _ := textutil.ParseSize(want.Quota); want.Quota == "" || (n == current && current > 0) {
		return
	}

	name, force := want.Name, want.ForceQuota
	quota, err := ParseQuota(want.Quota)
	if err != nil {
		p.refuse(fieldRef{name, "quota"}, "quota %v", err)
		return
	}
	planned := ops.QuotaChange{Keyspace: name, From: current, To: quota, Size: size}
	if planned.StopsWrites() && !force {
		p.plan.Refused = append(p.plan.Refused, planned)
		return
	}

	// A small number without a unit is probably a mistake, such as 8 for 8GB.
	if _, err := strconv.Atoi(want.Quota); err == nil && quota < minBareQuota {
		p.notices.add(name, fmt.Sprintf("quota %d has no unit, so it counts bytes", quota))
	}
	change := Change{
		Keyspace: name,
		Field:    "quota",
		From:     textutil.FormatBinarySize(current),
		To:       textutil.FormatBinarySize(quota),
	}
	if current == 0 {
		change.From = "unknown"
	}
	p.add(when, change, func(ctx context.Context, c Target) error {
		return setQuota(ctx, c, planned, force)
	})
}

// setQuota makes a planned change. The node checks the size again, because it may have grown.
func setQuota(ctx context.Context, c Target, change ops.QuotaChange, force bool) error {
	// Right after a restart, the plan lacks the present quota. Wait for it, or such a run would set
	// every quota again.
	if change.From == 0 {
		current, err := awaitQuota(ctx, c, change.Keyspace)
		if err != nil {
			return fmt.Errorf("no replica of keyspace %s has reported its quota: %w", change.Keyspace, err)
		}
		change.From, change.Size = current.Quota, current.Size
	}

	switch {
	case change.To == change.From:
		return nil
	case force && change.To < change.From:
		_, err := ops.ForceQuota.Call(ctx, c, ops.QuotaRequest{Keyspace: change.Keyspace, Quota: change.To})
		return err
	case change.StopsWrites():
		return QuotaError{change}
	}
	return c.SetKeyspaceQuota(ctx, change.Keyspace, change.To)
}

// awaitQuota reads a keyspace until a replica has reported its quota. It returns zero for a missing
// keyspace, so that the request for the change reports that.
func awaitQuota(ctx context.Context, c Target, name string) (Actual, error) {
	for {
		state, err := Read(ctx, c, name)
		if err != nil {
			return Actual{}, err
		}
		if current, exists := state.Keyspaces[name]; current.Quota > 0 || !exists {
			return current, nil
		}
		if err := syncutil.Sleep(ctx, quotaPoll); err != nil {
			return Actual{}, err
		}
	}
}
