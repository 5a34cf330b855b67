// An idempotent franz-go producer with acks=all that gives each record of 1 KiB a new key, and a consumer of its topic.
//
// The program prints "begin" and "end" around the measured time. It then waits until it has read every record that it
// wrote, and prints the result as JSON. With -once it only writes one record to each partition.
// If the consumer is more than behindMax behind a fixed rate at the end, the result says only that.
// With -fill every batch is full, whatever the broker's speed, and the consumer begins after the measured time.
package main

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"encoding/json"
	"flag"
	"fmt"
	"log"
	pseudo "math/rand/v2"
	"os"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"kbroker.test/bench/security"
)

const (
	valueBytes = 1024
	batchBytes = 16 << 10 // the default of Java's producer, as is the linger
	linger     = 5 * time.Millisecond
	fillLinger = 500 * time.Millisecond
	warmUp     = time.Second
	// The time for the first record of each partition, and for the records that are under way at the end.
	waitMax = 2 * time.Minute
	// A broker whose consumer is further behind does not carry the rate: its delays would only measure the row's length.
	behindMax = 3 * time.Second
	// At a fixed rate Produce must not block: a stall counts for every record that meets it.
	bufferedMax = 1 << 20
)

type result struct {
	Written int64     `json:"written"` // bytes that were acknowledged in the measured time
	Batches int64     `json:"batches"` // and their batches
	Seconds float64   `json:"seconds"`
	Behind  float64   `json:"behind"` // seconds, if they are more than behindMax
	Delays  []float64 `json:"delays"` // seconds from Produce to PollFetches, of each record sent in that time
}

var (
	broker     = flag.String("broker", "", "host:port")
	topic      = flag.String("topic", "", "an empty topic")
	partitions = flag.Int("partitions", 1, "the number of its partitions")
	rate       = flag.Float64("rate", 0, "records per second; 0: as many as the broker takes, without delays")
	seconds    = flag.Float64("seconds", 1, "the least measured time")
	bytesMin   = flag.Int64("bytes", 0, "the least bytes that are acknowledged in it")
	once       = flag.Bool("once", false, "write one record to each partition, and end")
	group      = flag.Bool("group", false, "consume in a group that has the topic's name, and commit")
	fill       = flag.Bool("fill", false, "send full batches only, and read them afterwards")
	codec      = flag.String("codec", "none", "none; or lz4, zstd, snappy or gzip, with values that shrink to about half")

	codecs = map[string]kgo.CompressionCodec{
		"none": kgo.NoCompression(), "lz4": kgo.Lz4Compression(), "zstd": kgo.ZstdCompression(),
		"snappy": kgo.SnappyCompression(), "gzip": kgo.GzipCompression(),
	}

	began        = time.Now()
	acknowledged atomic.Int64
	batches      atomic.Int64
	read         atomic.Int64
	timing       atomic.Bool
	over         atomic.Bool
)

func main() {
	flag.Parse()
	if *once {
		touchPartitions()
		return
	}
	var measured result
	reading := []kgo.Opt{kgo.ConsumeTopics(*topic)}
	if *group {
		reading = append(reading, kgo.ConsumerGroup(*topic))
	}
	startReading := func() { go consume(open(reading...), &measured.Delays) }
	touchPartitions()
	if !*fill {
		startReading()
		awaitRead(int64(*partitions))
	}

	sent, firstDue := make(chan int64), time.Now()
	go func() { sent <- produce() }()
	time.Sleep(warmUp)
	fmt.Println("begin")
	timing.Store(*rate > 0)
	start, before, batchesBefore := time.Now(), acknowledged.Load(), batches.Load()
	for time.Since(start).Seconds() < *seconds || measured.Written < *bytesMin {
		time.Sleep(20 * time.Millisecond)
		measured.Written = (acknowledged.Load() - before) * valueBytes
	}
	measured.Batches = batches.Load() - batchesBefore
	measured.Seconds = time.Since(start).Seconds()
	over.Store(true)
	fmt.Println("end")
	if *rate > 0 {
		behind := time.Since(firstDue).Seconds() - float64(read.Load()-int64(*partitions)) / *rate
		if behind > behindMax.Seconds() {
			check(json.NewEncoder(os.Stdout).Encode(result{Behind: behind}))
			return
		}
	}
	if *fill {
		time.Sleep(fillLinger) // the bench reads the brokers' counters meanwhile
		startReading()
	}
	awaitRead(int64(*partitions) + <-sent)
	check(json.NewEncoder(os.Stdout).Encode(measured))
}

func open(options ...kgo.Opt) *kgo.Client {
	secured, err := security.Options()
	check(err)
	options = append(options, secured...)
	client, err := kgo.NewClient(append([]kgo.Opt{
		kgo.SeedBrokers(*broker),
		kgo.DefaultProduceTopic(*topic),
		kgo.ProducerBatchCompression(codecs[*codec]),
		kgo.ProducerBatchMaxBytes(batchBytes),
		kgo.ProducerLinger(linger),
	}, options...)...)
	check(err)
	return client
}

// touchPartitions writes a record to each partition, so that the making of its files is not measured.
func touchPartitions() {
	client := open(kgo.RecordPartitioner(kgo.ManualPartitioner()))
	defer client.Close()
	records := make([]*kgo.Record, *partitions)
	for number := range records {
		records[number] = &kgo.Record{Partition: int32(number)}
	}
	ctx, cancel := context.WithTimeout(context.Background(), waitMax)
	defer cancel()
	check(client.ProduceSync(ctx, records...).FirstErr())
}

// produce returns the number of records that it has sent. A key is the record's number and, if it is timed, its time.
func produce() int64 {
	options := []kgo.Opt{kgo.WithHooks(batchCounter{})}
	if *rate > 0 {
		options = append(options, kgo.MaxBufferedRecords(bufferedMax))
	}
	if *fill { // a request takes a batch of each partition as soon as one is full, so all must fill in step
		options = append(options, kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ProducerLinger(fillLinger))
	}
	client := open(options...)
	values := newValues()
	start := time.Now()
	var sent int64
	for ; !over.Load(); sent++ {
		if *rate > 0 {
			time.Sleep(time.Duration(float64(sent) / *rate * float64(time.Second)) - time.Since(start))
		}
		key := binary.BigEndian.AppendUint64(make([]byte, 0, 16), uint64(sent))
		if timing.Load() {
			key = binary.BigEndian.AppendUint64(key, uint64(time.Since(began)))
		}
		record := &kgo.Record{Key: key, Value: values[sent%int64(len(values))], Partition: int32(sent % int64(*partitions))}
		client.Produce(context.Background(), record, count)
	}
	return sent
}

// newValues returns one value of random bytes or, for a codec, many of random words: franz-go sends a batch
// uncompressed unless it shrinks.
func newValues() [][]byte {
	random := make([]byte, valueBytes)
	rand.Read(random)
	if *codec == "none" {
		return [][]byte{random}
	}
	const wordBytes = 8
	values := make([][]byte, 1009) // a prime, so that no batch has a value twice
	for number := range values {
		for len(values[number]) < valueBytes {
			at := pseudo.IntN(valueBytes/wordBytes) * wordBytes
			values[number] = append(values[number], random[at:at+wordBytes]...)
		}
	}
	return values
}

type batchCounter struct{}

func (batchCounter) OnProduceBatchWritten(_ kgo.BrokerMetadata, _ string, _ int32, batch kgo.ProduceBatchMetrics) {
	if *codec != "none" && batch.CompressionType == 0 && batch.NumRecords > 1 {
		log.Fatalf("a batch was not compressed with %s", *codec)
	}
	batches.Add(1)
}

func count(_ *kgo.Record, err error) {
	check(err)
	acknowledged.Add(1)
}

func consume(client *kgo.Client, delays *[]float64) {
	for {
		fetches := client.PollFetches(context.Background())
		now := time.Since(began)
		check(fetches.Err())
		fetches.EachRecord(func(record *kgo.Record) {
			if len(record.Key) == 16 {
				sent := time.Duration(binary.BigEndian.Uint64(record.Key[8:]))
				*delays = append(*delays, (now - sent).Seconds())
			}
		})
		read.Add(int64(fetches.NumRecords()))
	}
}

func awaitRead(records int64) {
	for deadline := time.Now().Add(waitMax); read.Load() != records; time.Sleep(5 * time.Millisecond) {
		if time.Now().After(deadline) {
			log.Fatalf("%d records written, %d read", records, read.Load())
		}
	}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
