package backup

import (
	"errors"
	"fmt"
	"io"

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
		if err = errors.Join(err, x.BaseCtx.Err()); err == nil {
			line := differenceJSON{d.Action, etcdclient.KeyAsJSON(d.Key), versionAsJSON(d.Then), versionAsJSON(d.Now)}
			err = printLine(out, x.Mode, line, func() string {
				return fmt.Sprintf("%-8s  %s%s%s", d.Action, escape.Bytes(d.Key), describeVersion("then", d.Then), describeVersion("now", d.Now))
			})
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// describeVersion returns an indented line with the value of p, or "" if the key did not exist.
func describeVersion(when string, p mvccwire.KeyValue) string {
	if p.ModRevision == 0 {
		return ""
	}
	value := escape.Bytes(p.Value)
	if len(p.Value) > shownValueBytes {
		// The precision counts characters, so none is cut in half.
		value = escape.Bytes(fmt.Appendf(nil, "%.*s", shownValueBytes, p.Value)) + "... (" + phrase.Size(int64(len(p.Value))) + ")"
	}
	return fmt.Sprintf("\n    %s%s: %s", when, describeLease(p.Lease), value)
}
