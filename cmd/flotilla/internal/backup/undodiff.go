package backup

import (
	"errors"
	"fmt"
	"io"
	"unicode/utf8"

	"flotilla/client/protocol"
	"flotilla/cmd/flotilla/internal/escape"
	"flotilla/cmd/flotilla/internal/etcdclient"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/operator/undo"
	"flotilla/internal/util/phrase"
)

// shownValueBytes is how much of a value the text of a difference shows. JSON has all of it.
const shownValueBytes = 200

// differenceJSON is the JSON form of a difference. Then or Now is nil if the key did not exist.
type differenceJSON struct {
	Type undo.Action `json:"type"`
	etcdclient.KeyJSON
	Then *versionJSON `json:"then"`
	Now  *versionJSON `json:"now"`
}

// versionJSON is the JSON form of a key's value at one time.
type versionJSON struct {
	Value    string `json:"value"`
	Encoding string `json:"encoding,omitempty"`
	Revision int64  `json:"revision"`
	Lease    string `json:"lease,omitempty"`
}

func versionAsJSON(p mvccwire.KeyValue) *versionJSON {
	if p.ModRevision == 0 {
		return nil
	}
	return &versionJSON{protocol.AsText(p.Value), protocol.EncodingOf(p.Value), p.ModRevision, etcdclient.LeaseID(p.Lease).String()}
}

func (x *undoer) printDifferences(out io.Writer, plan *undo.Plan) error {
	for d, err := range plan.Differences() {
		err = errors.Join(err, x.BaseCtx.Err())
		if err == nil {
			line := differenceJSON{d.Action, etcdclient.KeyAsJSON(d.Key), versionAsJSON(d.Then), versionAsJSON(d.Now)}
			err = printLine(out, x.Mode, line, func() string { return describeDifference(d) })
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func describeDifference(d undo.Difference) string {
	from := firstShown(d.Then.Value, d.Now.Value)
	return fmt.Sprintf("%-8s  %s%s%s", d.Action, escape.Bytes(d.Key), describeVersion("then", d.Then, from), describeVersion("now", d.Now, from))
}

// firstShown returns the offset from which two values are shown, so that the first byte in which
// they differ is visible.
func firstShown(a, b []byte) int {
	same := 0
	for same < min(len(a), len(b)) && a[same] == b[same] {
		same++
	}
	if same < shownValueBytes/2 || max(len(a), len(b)) <= shownValueBytes {
		return 0
	}
	from := same - shownValueBytes/4
	for i := 1; i < utf8.UTFMax && !utf8.RuneStart(a[from]); i++ {
		from--
	}
	return from
}

// describeVersion returns an indented line with the value of p from an offset on, or "" if the key
// did not exist.
func describeVersion(when string, p mvccwire.KeyValue, from int) string {
	if p.ModRevision == 0 {
		return ""
	}
	// The precision counts characters, so none is cut in half.
	shown := fmt.Appendf(nil, "%.*s", shownValueBytes, p.Value[from:])
	value := escape.Bytes(shown)
	if from > 0 {
		value = "..." + value
	}
	if from+len(shown) < len(p.Value) {
		value += "..."
	}
	if len(shown) < len(p.Value) {
		value += " (" + phrase.Size(int64(len(p.Value))) + ")"
	}
	return fmt.Sprintf("\n    %s%s: %s", when, describeLease(p.Lease), value)
}
