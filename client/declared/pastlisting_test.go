package declared

import (
	"context"
	"testing"
	"time"

	"flotilla/internal/admin/ops"
)

// slowSearch is a node that needs three requests to list its backup.
type slowSearch struct{ requests uint64 }

func (s *slowSearch) Command(context.Context, string, []byte) ([]byte, error) {
	s.requests++
	if s.requests < 3 {
		return ops.ShowPast.EncodeReply(ops.Pasts{Unread: "still listing", Listed: 1000 * s.requests})
	}
	return ops.ShowPast.EncodeReply(ops.Pasts{Keyspaces: []ops.PastKeyspace{{Name: "a"}}})
}

func TestSearchForAPastIsAwaitedWhileItProgresses(t *testing.T) {
	pasts, err := Past(t.Context(), new(slowSearch), "a")
	if err != nil || pasts.Unread != "" || len(pasts.Keyspaces) != 1 {
		t.Errorf("the answer is %+v, %v", pasts, err)
	}

	bounded, cancel := context.WithTimeout(t.Context(), time.Hour)
	defer cancel()
	pasts, err = Past(bounded, new(slowSearch), "a")
	if err != nil || pasts.Unread == "" {
		t.Errorf("with a deadline, the answer is %+v, %v", pasts, err)
	}
}
