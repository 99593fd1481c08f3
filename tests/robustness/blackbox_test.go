// The stage `robustness` copies this file into etcd's package of that name. It lets those tests judge a server that has
// neither etcd's failpoints nor its log files.

package robustness

import (
	"fmt"
	"os"
	"reflect"
	"testing"

	"go.etcd.io/etcd/tests/v3/framework/e2e"
	"go.etcd.io/etcd/tests/v3/robustness/failpoint"
	"go.etcd.io/etcd/tests/v3/robustness/model"
	"go.etcd.io/etcd/tests/v3/robustness/report"
	"go.etcd.io/etcd/tests/v3/robustness/traffic"
)

// The faults that need no code in the server.
var faults = map[string]failpoint.Failpoint{
	"Kill":                 failpoint.KillFailpoint,
	"MemberReplace":        failpoint.MemberReplace,
	"BlackholePeerNetwork": failpoint.BlackholePeerNetwork,
	"DelayPeerNetwork":     failpoint.DelayPeerNetwork,
	"DropPeerNetwork":      failpoint.DropPeerNetwork,
}

// namedFault returns the fault that the variable FAULT names.
func namedFault(cluster *e2e.EtcdProcessCluster, profile traffic.Profile) (failpoint.Failpoint, error) {
	fault, exists := faults[os.Getenv("FAULT")]
	if !exists {
		return nil, fmt.Errorf("FAULT=%q names no fault", os.Getenv("FAULT"))
	}
	return fault, failpoint.Validate(cluster, fault, profile)
}

// changes holds the events of each revision.
type changes map[int64][]model.Event

// observedRequests replaces the reading of etcd's log: it makes one transaction of each revision that a client has seen.
func observedRequests(t *testing.T, reports []report.ClientReport) ([]model.EtcdRequest, error) {
	history := changes{}
	if err := history.addWatched(reports); err != nil {
		return nil, err
	}
	if err := history.addWritten(reports); err != nil {
		return nil, err
	}
	var requests []model.EtcdRequest
	for revision := int64(2); len(requests) < len(history); revision++ {
		events, isKnown := history[revision]
		if !isKnown {
			// A compaction removed the revision before a watch got it. The other checks need the whole history.
			t.Logf("NOTE no client saw revision %d, so only linearizability is checked", revision)
			return nil, nil
		}
		requests = append(requests, transaction(events))
	}
	return requests, nil
}

// addWatched adds the events of the watches on all keys, which must agree.
func (history changes) addWatched(reports []report.ClientReport) error {
	for _, client := range reports {
		for _, watch := range client.Watch {
			if watch.Request.Key != "" || !watch.Request.WithPrefix {
				continue
			}
			seen := changes{}
			for _, response := range watch.Responses {
				for _, event := range response.Events {
					seen[event.Revision] = append(seen[event.Revision], event.Event)
				}
			}
			for revision, events := range seen {
				if known, isKnown := history[revision]; isKnown && !reflect.DeepEqual(known, events) {
					return fmt.Errorf("watches disagree on revision %d: %+v and %+v", revision, known, events)
				}
				history[revision] = events
			}
		}
	}
	return nil
}

// addWritten adds the successful writes that no watch saw.
func (history changes) addWritten(reports []report.ClientReport) error {
	for _, client := range reports {
		for _, operation := range client.KeyValue {
			response := operation.Output.(model.MaybeEtcdResponse)
			events := eventsOf(operation.Input.(model.EtcdRequest), response)
			if len(events) == 0 {
				continue
			}
			if known, isKnown := history[response.Revision]; !isKnown {
				history[response.Revision] = events
			} else if len(known) != len(events) {
				return fmt.Errorf("revision %d: a client wrote %+v, and watches saw %+v", response.Revision, events, known)
			}
		}
	}
	return nil
}

func eventsOf(request model.EtcdRequest, response model.MaybeEtcdResponse) (events []model.Event) {
	if response.Error != "" || response.ClientError != "" || request.Type != model.Txn || response.Txn == nil {
		return nil
	}
	operations, results := request.Txn.OperationsOnSuccess, response.Txn.Results
	if response.Txn.Failure {
		operations = request.Txn.OperationsOnFailure
	}
	for at, operation := range operations {
		switch {
		case operation.Type == model.PutOperation:
			events = append(events, model.Event{Type: operation.Type, Key: operation.Put.Key, Value: operation.Put.Value})
		case operation.Type == model.DeleteOperation && at < len(results) && results[at].Deleted > 0:
			events = append(events, model.Event{Type: operation.Type, Key: operation.Delete.Key})
		}
	}
	return events
}

func transaction(events []model.Event) model.EtcdRequest {
	txn := &model.TxnRequest{}
	for _, event := range events {
		operation := model.EtcdOperation{Type: event.Type}
		if event.Type == model.PutOperation {
			operation.Put = model.PutOptions{Key: event.Key, Value: event.Value}
		} else {
			operation.Delete = model.DeleteOptions{Key: event.Key}
		}
		txn.OperationsOnSuccess = append(txn.OperationsOnSuccess, operation)
	}
	return model.EtcdRequest{Type: model.Txn, Txn: txn}
}
