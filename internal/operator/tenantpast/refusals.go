package tenantpast

import (
	"fmt"
	"time"

	"flotilla/internal/operator/restorepoint"
	"flotilla/server/backup"
)

// ErrUnknownName means that the backup contains no keyspace of the name.
var ErrUnknownName = fmt.Errorf("%w: it has no keyspace of that name", backup.ErrNoMoment)

// LostObjectsError means that objects that the cluster has uploaded are missing from the backup.
type LostObjectsError struct{ Err error }

// Error returns the text of the cause.
func (e *LostObjectsError) Error() string { return e.Err.Error() }

// Unwrap returns the evidence.
func (e *LostObjectsError) Unwrap() error { return e.Err }

// Doubt is a reason why a state may be missing writes from before the requested time.
type Doubt int

const (
	// EndsEarly means that the backup is not known to be complete up to that time.
	EndsEarly Doubt = iota
	// OtherSite means that another site may have been taking the writes.
	OtherSite
	// UnreadableEnd means that the last state is unreadable, which would rule out OtherSite.
	UnreadableEnd
	// Recovery means that a later recovery may have lost writes.
	Recovery
)

// UncertainError refuses a time for which the backup may be missing writes.
type UncertainError struct {
	Name  string
	Doubt Doubt
	// Revision is that of the state that the backup holds for the time.
	Revision int64
	// Complete is set with EndsEarly. It is the time up to which the backup is complete.
	Complete time.Time
}

// Error gives the reason for the refusal.
func (e *UncertainError) Error() string {
	switch e.Doubt {
	case OtherSite:
		return fmt.Sprintf("%v: at that time the writes of %s may have gone to another site", backup.ErrNoMoment, e.Name)
	case UnreadableEnd:
		return fmt.Sprintf("%v: the last state of %s cannot be read, which would show whether another site has taken over",
			backup.ErrNoMoment, e.Name)
	case Recovery:
		return fmt.Sprintf("%v: a recovery of %s follows that time, and may have lost earlier writes", backup.ErrNoMoment, e.Name)
	}
	return fmt.Sprintf("%v: it is known to have the changes of %s only up to %s",
		backup.ErrNoMoment, e.Name, e.Complete.UTC().Format(restorepoint.TimeLayout))
}

// Unwrap returns backup.ErrNoMoment.
func (e *UncertainError) Unwrap() error { return backup.ErrNoMoment }
