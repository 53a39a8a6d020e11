package judge

import (
	"bytes"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/anishathalye/porcupine"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	recording "go.etcd.io/etcd/tests/v3/robustness/client"
	"go.etcd.io/etcd/tests/v3/robustness/model"
	"go.etcd.io/etcd/tests/v3/robustness/report"
	"go.etcd.io/etcd/tests/v3/robustness/validate"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"

	"flotilla/integration/etcd/check"
)

// timeout bounds the search of Porcupine, the linearizability checker, through one history.
const timeout = time.Minute

// Round is the whole history of one keyspace in a chaos run: what its clients asked, what they were
// answered, and what its watches delivered. Board.Round judges it.
//
// A judge is one named property that must hold. The Board counts each judge's checks, and records a
// rejection for each violation. A round has four judges: NothingLost (every acknowledged write was
// applied), NothingRefused (no refused write was applied), Linearizable and Watches.
//
// The reference for all checks is Log, the events of one watch of all keys. The steps are:
//
//  1. Replaying Log must give the final state of the keyspace.
//  2. No refused write may be in Log, and every acknowledged put must be.
//  3. The validators of etcd's robustness tests ("etcd's judges", packages model and validate)
//     check that the operations are linearizable, and that the watches keep etcd's guarantees.
//  4. Each watch is compared with Log.
//
// Every branch of a request that writes must put a value that no other request puts. Log then shows
// whether a request that got no answer was applied, and Porcupine need not try both cases. The
// value must be shorter than 20 bytes, because etcd's model keeps only a hash of a longer one.
type Round struct {
	Keyspace string
	// Clients holds the operations of each client, as model.AppendableHistory records them. One of
	// the operations must be a read that was answered at revision 1, while the keyspace was empty.
	Clients [][]porcupine.Operation
	// Refused holds the values of the writes that the cluster has refused. Those writes are not in
	// Clients.
	Refused []string
	Watches []check.Watch
	// Final is a read of all keys that began after all clients and watches had ended. Log holds
	// every event up to Final's revision. It comes from one watch of all keys, and is the reference
	// for the other checks.
	Final *pb.RangeResponse
	Log   check.Log
}

// validating lets one round be judged at a time, because etcd's model keeps its deadline in a
// package variable.
var validating sync.Mutex

// Round judges the history r: its reference log, its refused and acknowledged writes, its
// linearizability and its watches.
func (b *Board) Round(r Round) { b.round(r, timeout) }

// round is Round with a time limit for the search for a linear order.
func (b *Board) round(r Round, limit time.Duration) {
	if err := r.Log.CheckComplete(r.Final); err != nil {
		b.rejectRound(r, Watches, fmt.Errorf("the watch of all keys is not the history of the store: %w", err))
		return // The other judges would trust the faulty log.
	}
	written := r.putRevisions()
	b.judgeWrites(r, written)
	b.runEtcdJudges(r, written, limit)
	b.compareWatchesWithLog(r)
}

// rejectRound records a violation in r. The round itself is saved as evidence, after more.
func (b *Board) rejectRound(r Round, judge Name, err error, more ...evidenceFile) {
	b.reject(judge, fmt.Sprintf("keyspace %s: %v", r.Keyspace, err), append(more, asJSON(r))...)
}

// judgeWrites checks that no refused write was applied, and that every acknowledged one was.
// written is the result of r.putRevisions.
func (b *Board) judgeWrites(r Round, written map[string]int64) {
	b.Count(NothingRefused, len(r.Refused))
	for _, value := range r.Refused {
		if revision, ok := written[value]; ok {
			b.rejectRound(r, NothingRefused, fmt.Errorf("the refused value %q was written at revision %d", value, revision))
		}
	}

	acknowledged, err := r.checkAcknowledged(written)
	b.Count(NothingLost, acknowledged)
	if err != nil {
		b.rejectRound(r, NothingLost, err)
	}
}

// runEtcdJudges hands r to the validators of etcd's robustness tests, and records their verdict.
func (b *Board) runEtcdJudges(r Round, written map[string]int64, limit time.Duration) {
	reports := r.reports(written)
	for _, c := range reports {
		b.Count(Linearizable, len(c.KeyValue))
		b.Count(Watches, c.WatchEventCount())
	}

	result, logged, err := validateRound(reports, r.persisted(), limit)
	switch {
	case err != nil:
		// The judges have panicked. A round that could not be judged is rejected too.
		b.rejectRound(r, Linearizable, fmt.Errorf("undecided: %w", err))
	case result.Linearization.Status == validate.Failure:
		picture := visualization(result.Linearization.Model, result.Linearization.Info)
		b.rejectRound(r, Linearizable, result.Error(), picture)
	case result.Watch.Error() != nil:
		b.rejectRound(r, Watches, fmt.Errorf("%w: %s", result.Error(), logged))
	case result.Serializable.Error() != nil:
		b.rejectRound(r, Linearizable, fmt.Errorf("a read at a past revision: %w: %s", result.Error(), logged))
	case result.Error() != nil:
		b.rejectRound(r, Linearizable, fmt.Errorf("undecided: %w", result.Error()))
	}
}

// compareWatchesWithLog checks each watch of r against the reference log.
func (b *Board) compareWatchesWithLog(r Round) {
	for i, w := range r.Watches {
		if err := r.Log.Watch(w); err != nil {
			b.rejectRound(r, Watches, fmt.Errorf("watch %d, of %q from revision %d: %w", i, w.Prefix, w.Start, err))
		}
	}
}

// validateRound runs etcd's judges, for at most the time limit. logged is the first error that they
// logged, which names the client and the event. err is set only if they panic.
func validateRound(reports []report.ClientReport, persisted []model.EtcdRequest, limit time.Duration) (
	result validate.RobustnessResult, logged []byte, err error,
) {
	validating.Lock()
	defer validating.Unlock()
	var log bytes.Buffer
	encoder := zapcore.NewConsoleEncoder(zapcore.EncoderConfig{MessageKey: "message"})
	logger := zap.New(zapcore.NewCore(encoder, zapcore.AddSync(&log), zap.ErrorLevel))
	err = catchPanic(func() error {
		result = validate.ValidateAndReturnVisualize(logger, validate.Config{}, reports, persisted, limit)
		return nil
	})
	logged, _, _ = bytes.Cut(log.Bytes(), []byte("\n"))
	return result, logged, err
}

func visualization(m porcupine.Model, info porcupine.LinearizationInfo) evidenceFile {
	return evidenceFile{".html", func(path string) error { return porcupine.VisualizePath(m, info, path) }}
}

// putRevisions returns the revision at which each value was put.
func (r Round) putRevisions() map[string]int64 {
	revisions := map[string]int64{}
	for _, e := range r.Log {
		if e.Type == mvccpb.Event_PUT {
			revisions[string(e.Kv.Value)] = e.Kv.ModRevision
		}
	}
	return revisions
}

// checkAcknowledged checks that each acknowledged put was written at the revision that its response
// gave. It returns the number of puts that it has checked. written is the result of r.putRevisions.
func (r Round) checkAcknowledged(written map[string]int64) (n int, err error) {
	for _, op := range slices.Concat(r.Clients...) {
		request := op.Input.(model.EtcdRequest)
		response := op.Output.(model.MaybeEtcdResponse)
		// The model records every put as a transaction. A response that is no transaction belongs
		// to a read, a compaction or a request that got no answer.
		if response.Txn == nil {
			continue
		}

		branch := request.Txn.OperationsOnSuccess
		if response.Txn.Failure {
			branch = request.Txn.OperationsOnFailure
		}

		for _, o := range branch {
			if o.Type != model.PutOperation {
				continue
			}
			n++
			if written[o.Put.Value.Value] != response.Revision {
				return n, fmt.Errorf("%s=%s is not at its acknowledged revision %d",
					o.Put.Key, o.Put.Value.Value, response.Revision)
			}
		}
	}
	return n, nil
}

// reports converts the round into the form that etcd's judges take: one report for each watch and
// for each client. It leaves out the unanswered transactions that wrote nothing. written is the
// result of r.putRevisions.
func (r Round) reports(written map[string]int64) (list []report.ClientReport) {
	wrote := func(o model.EtcdOperation) bool {
		return o.Type == model.PutOperation && written[o.Put.Value.Value] != 0
	}
	hadNoEffect := func(op porcupine.Operation) bool {
		txn := op.Input.(model.EtcdRequest).Txn
		return txn != nil &&
			op.Output.(model.MaybeEtcdResponse).Error != "" &&
			!slices.ContainsFunc(txn.AllOperations(), wrote)
	}
	// Watches come first, so that the client's number in an error message of etcd's judges is an
	// index of r.Watches. Log is added as one more watch, because those judges learn the revisions
	// of unanswered writes from watches.
	reference := check.Watch{Start: 1, Messages: []*pb.WatchResponse{{Header: r.Final.Header, Events: r.Log}}}
	for _, w := range append(slices.Clone(r.Watches), reference) {
		list = append(list, report.ClientReport{ClientID: len(list), Watch: []model.WatchOperation{watchOperation(w)}})
	}

	for _, ops := range r.Clients {
		list = append(list, report.ClientReport{
			ClientID: len(list),
			KeyValue: slices.DeleteFunc(slices.Clone(ops), hadNoEffect),
		})
	}
	return list
}

func watchOperation(w check.Watch) model.WatchOperation {
	op := model.WatchOperation{
		Request: model.WatchRequest{
			Key:        w.Prefix,
			Revision:   w.Start,
			WithPrefix: true,
			WithPrevKV: true,
		},
	}
	for _, m := range w.Messages {
		if !m.Created && !m.Canceled {
			response := clientv3.WatchResponse{Header: m.Header, Events: m.Events}
			op.Responses = append(op.Responses, recording.ToWatchResponse(response, time.Now()))
		}
	}
	return op
}

// persisted derives from Log the list of applied requests, which etcd's judges would otherwise read
// from etcd's write-ahead log. For each revision it has one transaction that causes the
// same events.
func (r Round) persisted() (requests []model.EtcdRequest) {
	var txn *model.TxnRequest
	for i, e := range r.Log {
		if i == 0 || e.Kv.ModRevision != r.Log[i-1].Kv.ModRevision {
			txn = &model.TxnRequest{}
			requests = append(requests, model.EtcdRequest{Type: model.Txn, Txn: txn})
		}
		key := string(e.Kv.Key)
		op := model.EtcdOperation{Type: model.DeleteOperation, Delete: model.DeleteOptions{Key: key}}
		if e.Type == mvccpb.Event_PUT {
			put := model.PutOptions{Key: key, Value: model.ToValueOrHash(string(e.Kv.Value))}
			op = model.EtcdOperation{Type: model.PutOperation, Put: put}
		}
		txn.OperationsOnSuccess = append(txn.OperationsOnSuccess, op)
	}
	return requests
}
