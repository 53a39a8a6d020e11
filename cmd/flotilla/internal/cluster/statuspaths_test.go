package cluster

import (
	"strings"
	"testing"

	"flotilla/client/protocol"
	"flotilla/cmd/flotilla/internal/shell"
)

var somePaths = []protocol.Path{
	{From: 1, To: 2, RoundTripUS: 80_400},
	{From: 2, To: 3, RoundTripUS: 300, LossPPM: 12_500},
}

func TestPathsAreShownExceptInPipedText(t *testing.T) {
	show := func(form statusForm, terminal bool, paths []protocol.Path) string {
		var out strings.Builder
		sh := &shell.Shell{Out: &out, Err: &out, Terminal: terminal}
		must(t, form.print(sh, protocol.Status{Verdict: protocol.Healthy, Paths: paths}))
		return out.String()
	}
	for form, want := range map[statusForm]string{
		{}:            "FROM TO ROUND TRIP LOSS 1 2 80.4 ms 0.00% 2 3 0.3 ms 1.25%",
		{short: true}: "network: round trips up to 80.4 ms (node 1 to 2), loss up to 1.25% (2 to 3)",
	} {
		words := strings.Fields(show(form, true, somePaths))
		if got := strings.Join(words, " "); !strings.Contains(got, want) {
			t.Errorf("%+v lacks %q: %s", form, want, got)
		}
		if got := show(form, false, somePaths); got != show(form, false, nil) {
			t.Errorf("%+v has changed in a pipe: %s", form, got)
		}
	}

	if got := show(statusForm{fullGiven: true}, false, somePaths); !strings.Contains(got, "80.4 ms") {
		t.Errorf("--full lacks the paths in a pipe: %s", got)
	}

	const want = `{"from":"2","to":"3","round_trip_us":300,"loss_ppm":12500}`
	if got := show(statusForm{json: true}, false, somePaths); !strings.Contains(got, want) {
		t.Errorf("JSON lacks %s: %s", want, got)
	}
}

func TestNetworkLineLeavesAFullScreenAlone(t *testing.T) {
	st := tenantsOn(30)[1]
	without := screen(&shell.Shell{}, st)
	st.Paths = somePaths
	if got := screen(&shell.Shell{}, st); got != without {
		t.Errorf("got\n%s", got)
	}
}
