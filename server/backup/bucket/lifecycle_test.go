package bucket_test

import (
	"net/http"
	"slices"
	"testing"

	"flotilla/internal/testutil/s3test"
	"flotilla/server/backup/bucket"
	"flotilla/server/backup/internal/storage"
)

func TestHarmfulRulesInEveryForm(t *testing.T) {
	server := s3test.Start(t)
	b, err := bucket.Open(server.Location, nil)
	must(t, err)
	defer b.Close()

	moveTo := func(class string) string {
		return "<Transition><Days>30</Days><StorageClass>" + class + "</StorageClass></Transition>"
	}
	deleteIf := func(condition string) string {
		return "<Action><Delete/></Action><Condition><Age>30</Age>" + condition + "</Condition>"
	}
	const enabled = "<Status>Enabled</Status>"
	expires, archives := []storage.Rule{{}}, []storage.Rule{{Archives: true}}
	for rule, want := range map[string][]storage.Rule{
		enabled + moveTo("GLACIER") + moveTo("STANDARD_IA"):    archives,
		enabled + moveTo("STANDARD_IA") + moveTo("GLACIER_IR"): nil,
		deleteIf(""):                                                                          expires,
		deleteIf("<IsLive>true</IsLive>"):                                                     expires,
		deleteIf("<IsLive>false</IsLive>"):                                                    nil,
		deleteIf("<NumberOfNewerVersions>2</NumberOfNewerVersions>"):                          nil,
		deleteIf("<MatchesPrefix><Prefix>logs/</Prefix></MatchesPrefix>"):                     nil,
		deleteIf("<MatchesPrefix><Prefix>logs/</Prefix><Prefix>pre</Prefix></MatchesPrefix>"): expires,
		"<Action><SetStorageClass>ARCHIVE</SetStorageClass></Action>":                         nil,
	} {
		server.Fail(s3test.Answer(http.StatusOK, "<LifecycleConfiguration><Rule>"+rule+"</Rule></LifecycleConfiguration>"))
		got, err := b.(storage.RuleReader).HarmfulRules(t.Context(), "life/")
		if err != nil || !slices.Equal(got, want) {
			t.Errorf("%s: %v, %v; want %v", rule, got, err, want)
		}
	}
}
