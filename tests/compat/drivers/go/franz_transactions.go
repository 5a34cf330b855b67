package main

import (
	"bytes"
	"context"
	"errors"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// Value is a record of a transaction: a partition and a text.
type Value struct {
	Partition int32  `json:"partition"`
	Value     string `json:"value"`
}

// franzTransactional is a transactional producer. franz-go commits offsets in a transaction only for the group of the
// same client, so txn_copy replaces the client by a session, which lives until txn_end.
type franzTransactional struct {
	opened  Ask
	client  *kgo.Client
	session *kgo.GroupTransactSession
}

var franzProducers sync.Map // by the test's names

func (f franz) transact(ctx context.Context, ask *Ask) error {
	if ask.Op == "txn_open" {
		producer := &franzTransactional{opened: *ask}
		franzProducers.Store(ask.Producer, producer)
		return producer.open(ctx)
	}
	found, _ := franzProducers.Load(ask.Producer)
	producer := found.(*franzTransactional)
	switch ask.Op {
	case "txn_begin":
		return producer.client.BeginTransaction()
	case "txn_send":
		var records []*kgo.Record
		for _, each := range ask.Values {
			records = append(records, &kgo.Record{Topic: ask.Topic, Partition: each.Partition, Value: []byte(each.Value)})
		}
		return producer.client.ProduceSync(ctx, records...).FirstErr()
	case "txn_copy":
		return producer.copy(ctx, ask)
	case "txn_end":
		return producer.end(ctx, kgo.TransactionEndTry(ask.Commit))
	case "txn_close":
		franzProducers.Delete(ask.Producer)
		producer.client.Close()
		return nil
	}
	return errors.New(ask.Op)
}

func (p *franzTransactional) options() []kgo.Opt {
	return []kgo.Opt{
		kgo.SeedBrokers(p.opened.Servers),
		kgo.ClientID(p.opened.ClientID),
		kgo.RequestTimeoutOverhead(30 * time.Second),
		kgo.MetadataMinAge(200 * time.Millisecond),
		kgo.TransactionalID(p.opened.TxID),
		kgo.TransactionTimeout(ms(p.opened.TimeoutMs)),
		kgo.RecordPartitioner(kgo.ManualPartitioner()),
	}
}

func (p *franzTransactional) open(ctx context.Context) (err error) {
	if p.client, err = kgo.NewClient(p.options()...); err == nil {
		_, _, err = p.client.ProducerID(ctx) // it asks for one when it needs one
	}
	return err
}

func (p *franzTransactional) copy(ctx context.Context, ask *Ask) error {
	options := p.options()
	if ask.Protocol == "consumer" {
		options = append(options, kgo.ServerSideBalancer())
	}
	session, err := kgo.NewGroupTransactSession(append(options,
		kgo.ConsumerGroup(ask.Group),
		kgo.ConsumeTopics(ask.Topic),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()),
		kgo.FetchMaxWait(100*time.Millisecond),
	)...)
	if err != nil {
		return err
	}
	p.client.Close()
	p.client, p.session = session.Client(), session
	if err := session.Begin(); err != nil {
		return err
	}
	var copies []*kgo.Record
	for len(copies) < ask.Count {
		fetches := session.PollRecords(ctx, ask.Count-len(copies))
		if err := fetches.Err(); err != nil {
			return err
		}
		for _, read := range fetches.Records() {
			copies = append(copies, &kgo.Record{Topic: ask.Target, Value: bytes.ToUpper(read.Value)})
		}
	}
	return session.ProduceSync(ctx, copies...).FirstErr()
}

func (p *franzTransactional) end(ctx context.Context, commit kgo.TransactionEndTry) error {
	session := p.session
	if session == nil {
		return p.client.EndTransaction(ctx, commit)
	}
	committed, err := session.End(ctx, commit)
	if err != nil {
		return err
	}
	if committed != bool(commit) {
		return errors.New("the session aborted its transaction")
	}
	session.Close()
	p.session = nil
	return p.open(ctx)
}
