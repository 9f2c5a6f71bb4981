package nodes

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"
)

// TestQuestions has nodes in doubt that behave differently, and looks each second who is
// asked, until they are given up.
func TestQuestions(t *testing.T) {
	for _, test := range []struct {
		name     string
		patience time.Duration
		second   func(g *game, second float64, asked bool) // what happens after each look
		asked    string                                    // when
		lost     float64
	}{
		{"silent", time.Minute, nil, "[15 20 30 45]", 60},
		{"silent, for a shorter time than the lost timeout", time.Second, nil, "[15]", 20},
		{"takes each question and says nothing", time.Minute, func(g *game, _ float64, asked bool) {
			if asked {
				g.does("a", "ack")
			}
		}, "[15 30 45]", 60},
		{"takes each question and ends it", time.Minute, func(g *game, _ float64, asked bool) {
			if asked {
				g.does("a", "ack")
				g.does("a", "exit")
			}
		}, "[15 20 30 45]", 60},
		{"talks again after the first", time.Minute, func(g *game, second float64, _ bool) {
			if second == 16 {
				g.Output("a", "offer0s", nil, false, g.now)
			}
		}, "[15 31 36 46 61]", 76},
		{"its agent has failed", time.Minute, func(g *game, _ float64, _ bool) { g.sees.Failed = []string{"a"} }, "[]", 60},
		{"its agent has failed for a while", time.Minute, func(g *game, second float64, _ bool) {
			g.sees.Failed = []string{"a"}
			if second >= 30 {
				g.sees.Failed = nil
			}
		}, "[32 37 47]", 60},
		{"nobody can say that its agent is back", time.Minute, func(g *game, second float64, _ bool) {
			g.sees.Failed = []string{"a"}
			if second >= 20 {
				g.sees = Health{Err: errors.New("no answer")}
			}
		}, "[]", 60},
	} {
		t.Run(test.name, func(t *testing.T) {
			g := play(t, Config{QueryFor: test.patience}, "a")
			g.act()
			g.does("a", "ack")
			var when []float64
			second := 0.0
			for ; second < 100 && g.hasUnfinishedNodes(); second++ {
				_, asked := g.at(second).act()
				if asked != nil {
					when = append(when, second)
				}
				if test.second != nil && g.hasUnfinishedNodes() {
					test.second(g, second, asked != nil)
				}
				if wake := g.NextDeadline(); g.hasUnfinishedNodes() && !wake.After(g.now) && test.second == nil {
					t.Errorf("after %v s something was due at %v", second, wake.Sub(g.start))
				}
			}
			if got := fmt.Sprint(when); got != test.asked && !(when == nil && test.asked == "[]") || second-1 != test.lost {
				t.Errorf("asked after %v s, lost after %v s, want %s, %v", when, second-1, test.asked, test.lost)
			}
			g.is("a", Lost)
		})
	}
}

// TestSessionLost has nodes that run, may have the job, are about to get it and wait when
// the session is lost.
func TestSessionLost(t *testing.T) {
	g := play(t, Config{QueryFor: time.Minute, Concurrency: 3}, "runs", "silent", "queued", "waits")
	plan := g.Plan(g.now)
	g.Offer("", plan.Offer)
	g.Fired([]string{"runs", "silent"}, g.now, nil, time.Time{})
	g.does("runs", "ack")
	g.SessionLost(errors.New("gone"), g.at(1).now)
	g.is("silent", InDoubt)
	offered, asked := g.at(2).act()
	if !slices.Equal(offered, []string{"queued"}) || !slices.Equal(asked, []string{"runs", "silent"}) {
		t.Errorf("%q get the job, %q are asked", offered, asked)
	}
}
