package serve

import (
	"slices"
	"testing"

	"flotilla/cmd/flotilla/internal/cmdline"
)

func TestReloadNamesWhatItDoesNotApply(t *testing.T) {
	settings := func(http, level string) []cmdline.Setting {
		return []cmdline.Setting{{Name: "data", Value: "d"}, {Name: "http", Value: http}, {Name: "log-level", Value: level}}
	}
	got := awaitingRestart(settings("127.0.0.1:7480", "info"), settings("0.0.0.0:7480", "debug"))
	if !slices.Equal(got, []string{"http"}) {
		t.Errorf("got %q, want only http", got)
	}
}
