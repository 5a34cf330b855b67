package main

import (
	"fmt"
	"sync"
	"time"
)

// ledger tracks which group still has to read which record. Comparing counts would not be enough, because a record
// that is read twice would hide a missing record.
type ledger struct {
	lock   sync.Mutex
	added  uint64
	unread map[delivery]sending
	delays []float64
}

type delivery struct {
	record  uint64
	service int
}

type sending struct {
	at       time.Time
	measured bool
}

func newLedger() *ledger {
	return &ledger{unread: map[delivery]sending{}}
}

// add registers a record that the groups of the given services must read, and returns the record's number.
func (l *ledger) add(readers []int, measured bool) uint64 {
	l.lock.Lock()
	defer l.lock.Unlock()
	l.added++
	for _, service := range readers {
		l.unread[delivery{l.added, service}] = sending{time.Now(), measured}
	}
	return l.added
}

func (l *ledger) markRead(record uint64, service int) {
	l.lock.Lock()
	defer l.lock.Unlock()
	if sent := l.unread[delivery{record, service}]; sent.measured {
		l.delays = append(l.delays, time.Since(sent.at).Seconds())
	}
	delete(l.unread, delivery{record, service})
}

func (l *ledger) checkAllRead() error {
	l.lock.Lock()
	defer l.lock.Unlock()
	for missing := range l.unread {
		return fmt.Errorf("the group of service %d did not read record %d (%d reads are missing in total)",
			missing.service, missing.record, len(l.unread))
	}
	return nil
}

func (l *ledger) measuredDelays() []float64 {
	l.lock.Lock()
	defer l.lock.Unlock()
	return l.delays
}
