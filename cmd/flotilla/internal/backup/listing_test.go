package backup

import (
	"strings"
	"testing"

	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/admin/saved"
)

func TestReasonForAListingIsShownOnce(t *testing.T) {
	var shown strings.Builder
	ctx, end := ShowListing(t.Context(), &shell.Shell{Err: &shown})
	saved.ExplainListing(ctx, "the seal is broken")
	saved.ExplainListing(ctx, "the seal is broken")
	end()
	if strings.Count(shown.String(), "because the seal is broken") != 1 {
		t.Errorf("the command has said %q", shown.String())
	}
}
