package backup

import (
	"context"
	"fmt"
	"sync"

	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/admin/saved"
)

// listedPerUpdate is how many objects are listed between two updates of the progress.
const listedPerUpdate = 10_000

// ShowListing returns a context whose long listings of a backup show their progress. It also says
// once why a listing takes the place of the inventory. end clears the line on a terminal, and may
// be called repeatedly.
func ShowListing(ctx context.Context, sh *shell.Shell) (_ context.Context, end func()) {
	p := sh.Progress()
	var mu sync.Mutex
	var listed, shown uint64
	report := func(objects uint64) {
		mu.Lock()
		defer mu.Unlock()
		listed += objects
		if listed >= shown+listedPerUpdate {
			shown = listed
			p.Working(fmt.Sprintf("listing the backup: %d objects so far", listed))
		}
	}
	var explained sync.Once
	explain := func(why string) {
		mu.Lock()
		defer mu.Unlock()
		explained.Do(func() {
			p.End()
			sh.PrintNotes([]string{"listing all objects of the backup, because " + why})
		})
	}
	return saved.WithListingReason(saved.WithProgress(ctx, report), explain), func() {
		mu.Lock()
		defer mu.Unlock()
		p.End()
	}
}
