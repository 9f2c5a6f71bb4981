package recordstore

import (
	"encoding/json"
	"testing"

	"github.com/consulexec/consulexec/internal/nodes"
)

// These tests have the parts of the format that are too rare for the released records of test/scenarios.

func TestRareFieldsKeepTheirNames(t *testing.T) {
	if head, _ := parseHead([]byte(`{"RawID":"/w=="}`)); head.exactID() != "\xff" {
		t.Errorf("got the head %+v, want RawID", head)
	}
	if s, _ := parseSummary([]byte(`{"Updated":"2000-01-01T00:00:00Z","IsAhead":true}`)); !s.IsAhead {
		t.Errorf("got the summary %+v, want IsAhead", s)
	}

	var option Option
	if err := json.Unmarshal([]byte(`{"Omitted":3}`), &option); err != nil || option.Omitted != 3 {
		t.Errorf("got the option %+v and the error %v, want Omitted", option, err)
	}
}

func TestCodesKeepTheirValues(t *testing.T) {
	released := map[nodes.Code]string{
		nodes.AgentDown:          "agent_down",
		nodes.LeftCatalog:        "left_catalog",
		nodes.NoSuchAgent:        "no_such_agent",
		nodes.SimilarName:        "similar_name",
		nodes.NameTooLong:        "name_too_long",
		nodes.IsServer:           "is_server",
		nodes.IsOnlyNode:         "is_only_node",
		nodes.IgnoresJobs:        "ignores_jobs",
		nodes.EventUnconfirmed:   "event_unconfirmed",
		nodes.EndedBeforeAck:     "ended_before_ack",
		nodes.MayHaveRun:         "may_have_run",
		nodes.KillUnconfirmed:    "kill_unconfirmed",
		nodes.Silent:             "silent",
		nodes.AgentFailed:        "agent_failed",
		nodes.NotInCatalog:       "not_in_catalog",
		nodes.CannotFence:        "cannot_fence",
		nodes.FenceFailed:        "fence_failed",
		nodes.StillInDoubt:       "still_in_doubt",
		nodes.CannotQuery:        "cannot_query",
		nodes.InvalidExit:        "invalid_exit",
		nodes.NoShell:            "no_shell",
		nodes.RunnerDied:         "runner_died",
		nodes.NoTrace:            "no_trace",
		nodes.Forgotten:          "forgotten",
		nodes.WrittenOff:         "written_off",
		nodes.Refused:            "refused",
		nodes.JobNotStarted:      "job_not_started",
		nodes.ProbablyNotStarted: "probably_not_started",
		nodes.OutputGap:          "output_gap",
		nodes.OutputIncomplete:   "output_incomplete",
		nodes.OutputUnavailable:  "output_unavailable",
		nodes.Survivors:          "survivors",
	}
	for code, want := range released {
		if string(code) != want {
			t.Errorf("the code %q has become %q", want, code)
		}
	}
}

// A release with other limits would cut, or take for damaged, what this one writes.
func TestLimitsKeepTheirValues(t *testing.T) {
	checkEqual(t, "maxTextLength", maxTextLength, 500)
	checkEqual(t, "maxValueBytes", maxValueBytes, 16<<10)
	checkEqual(t, "maxCount", maxCount, 1<<24)
}
