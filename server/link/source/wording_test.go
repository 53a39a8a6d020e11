package source_test

import (
	"strings"
	"testing"

	"flotilla/server/link/source"
)

func TestRefusedInputIsWordedForItsReader(t *testing.T) {
	parse := func(typed string) error { return errOf(source.ParseEndpoints([]string{typed}, false)) }
	for _, c := range []struct {
		err          error
		link, direct string
	}{
		{parse("u@h"), "a source's URL cannot have", "an etcd's URL cannot have"},
		{parse(""), "the source has no URL", "the etcd has no URL"},
		{parse("unix://h"), "https://, because every node has to reach it over TCP", `the etcd's URL "unix://h" must begin`},
		{parse("0.0.0.0"), "at which the nodes reach the member", "at which this machine reaches the member"},
		{errOf(source.ReadIdentity(t.TempDir() + "/none")), ": the directory must exist at every node, or else", ", or else files"},
	} {
		if !strings.Contains(c.err.Error(), c.link) {
			t.Errorf("a link says %q, want %q", c.err, c.link)
		}
		direct := source.DirectText(c.err)
		if !strings.Contains(direct, c.direct) || strings.Contains(direct, "node") {
			t.Errorf("a command says %q, want %q and no node", direct, c.direct)
		}
	}
}
