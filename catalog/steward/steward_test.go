package steward

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
)

// A task that times out is reported like any failure. A task that is cancelled because the node stops is not.
func TestStuckStepsAreTold(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var told []StepFailed
		stuck := func(ctx context.Context) error {
			<-ctx.Done()
			return context.Cause(ctx)
		}
		s := New(Config{Replace: stuck, Events: func(e StepFailed) { told = append(told, e) }})
		first, second := groupTask(1, "stick", ReplaceDisk{}), groupTask(2, "stick", ReplaceDisk{})
		s.start(t.Context(), &first)
		s.tasks.Wait()
		if len(told) != 1 || told[0].Group != 1 || !errors.Is(told[0].Err, context.DeadlineExceeded) {
			t.Errorf("told %+v", told)
		}
		life, end := context.WithCancel(t.Context())
		s.start(life, &second)
		end()
		s.tasks.Wait()
		if len(told) != 1 {
			t.Errorf("told of the node's end, too: %+v", told)
		}
	})
}
