package backup

import (
	"errors"
	"fmt"
	"io"
	"iter"

	"flotilla/client/protocol"
	"flotilla/cmd/flotilla/internal/escape"
	"flotilla/cmd/flotilla/internal/etcdclient"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/operator/undo"
)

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

func (x *undoer) printDifferences(out io.Writer, differences iter.Seq2[undo.Difference, error]) error {
	for d, err := range differences {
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
	return fmt.Sprintf("%-8s  %s%s", d.Action, escape.Bytes(d.Key), describeVersions(version{"then", d.Then}, version{"now", d.Now}))
}
