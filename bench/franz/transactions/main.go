// Transactional franz-go producers. Each transaction has 100 records of 1 KiB for three partitions, and a group's offset.
//
// A producer flushes, sends the offset and commits, as a consume-transform-produce loop does. The result is printed as JSON.
// With -ids the program only initialises so many transactional ids, commits one record with each, and leaves them idle.
package main

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"os"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"
)

const (
	valueBytes = 1024
	records    = 100
	partitions = 3
	// The pause before a request is repeated, as after CONCURRENT_TRANSACTIONS. Java's producer waits as long.
	backoff = 20 * time.Millisecond
)

type result struct {
	Committed int       `json:"committed"` // all transactions, with the first of each producer
	Seconds   float64   `json:"seconds"`
	Delays    []float64 `json:"delays"` // seconds from begin to commit, of each transaction but those first ones
}

var (
	broker = flag.String("broker", "", "host:port")
	topic  = flag.String("topic", "", "a topic with three partitions; also the prefix of ids and groups")
	ctx    = context.Background()
	value  = make([]byte, valueBytes)
)

func main() {
	producers := flag.Int("producers", 1, "producers, each with a transactional id and a group")
	seconds := flag.Float64("seconds", 1, "time for which they go on")
	limit := flag.Int("transactions", 1_000_000, "transactions after which they stop earlier, in all")
	ids := flag.Int("ids", 0, "idle transactional ids to leave, in place of the load")
	flag.Parse()
	rand.Read(value)
	if *ids > 0 {
		together(*producers, func(first int) {
			for number := first; number < *ids; number += *producers {
				leaveIdle(fmt.Sprint(*topic, "-", number))
			}
		})
		check(json.NewEncoder(os.Stdout).Encode(result{Committed: *ids}))
		return
	}

	clients := make([]*kgo.Client, *producers)
	name := func(number int) string { return fmt.Sprint(*topic, "-", number) }
	together(*producers, func(number int) {
		clients[number] = open(name(number))
		transact(clients[number], name(number), 0) // finds the coordinators and connects
	})
	var lock sync.Mutex
	var measured result
	start := time.Now()
	together(*producers, func(number int) {
		for offset := 1; time.Since(start).Seconds() < *seconds && offset <= *limit / *producers; offset++ {
			began := time.Now()
			transact(clients[number], name(number), int64(offset))
			lock.Lock()
			measured.Delays = append(measured.Delays, time.Since(began).Seconds())
			lock.Unlock()
		}
	})
	measured.Seconds = time.Since(start).Seconds()
	measured.Committed = len(measured.Delays) + *producers
	check(json.NewEncoder(os.Stdout).Encode(measured))
}

func open(id string) *kgo.Client {
	versions := kversion.Stable()
	versions.SetMaxKeyVersion(kmsg.TxnOffsetCommit.Int16(), 5) // sendOffset names the topic; version 6 wants its id
	client, err := kgo.NewClient(
		kgo.MaxVersions(versions),
		kgo.SeedBrokers(*broker),
		kgo.TransactionalID(id),
		kgo.DefaultProduceTopic(*topic),
		kgo.RecordPartitioner(kgo.ManualPartitioner()),
		kgo.ProducerBatchCompression(kgo.NoCompression()),
		kgo.ManualFlushing(),
		kgo.RetryBackoffFn(func(int) time.Duration { return backoff }),
		kgo.MetadataMinAge(backoff),
	)
	check(err)
	return client
}

func transact(client *kgo.Client, name string, offset int64) {
	write(client, records)
	sendOffset(client, name, offset)
	check(client.EndTransaction(ctx, kgo.TryCommit))
}

func leaveIdle(id string) {
	client := open(id)
	defer client.Close()
	write(client, 1)
	check(client.EndTransaction(ctx, kgo.TryCommit))
}

func write(client *kgo.Client, count int) {
	check(client.BeginTransaction())
	for number := range count {
		record := &kgo.Record{Partition: int32(number % partitions), Value: value}
		client.Produce(ctx, record, func(_ *kgo.Record, err error) { check(err) })
	}
	check(client.Flush(ctx))
}

// sendOffset is a request of our own: franz-go sends offsets only for a group of which it is a member. From version 5
// on, which both brokers have, the request adds the group's partition to the transaction.
func sendOffset(client *kgo.Client, name string, offset int64) {
	request := kmsg.NewPtrTxnOffsetCommitRequest()
	request.TransactionalID, request.Group = name, name
	var err error
	request.ProducerID, request.ProducerEpoch, err = client.ProducerID(ctx)
	check(err)
	partition := kmsg.NewTxnOffsetCommitRequestTopicPartition()
	partition.Offset = offset
	request.Topics = []kmsg.TxnOffsetCommitRequestTopic{
		{Topic: *topic, Partitions: []kmsg.TxnOffsetCommitRequestTopicPartition{partition}},
	}
	for {
		response, err := request.RequestWith(ctx, client)
		check(err)
		err = kerr.ErrorForCode(response.Topics[0].Partitions[0].ErrorCode)
		if !kerr.IsRetriable(err) && err != kerr.ConcurrentTransactions {
			check(err)
			return
		}
		time.Sleep(backoff)
	}
}

func together(count int, work func(number int)) {
	var running sync.WaitGroup
	for number := range count {
		running.Go(func() { work(number) })
	}
	running.Wait()
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
