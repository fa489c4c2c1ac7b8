/* Readmission after a lost disk (ADR 8, http/membership.py, core/server.py `may_vote_for`).
 *
 * Checked: the assertions of raft.pml. Member 2 loses its disk in any role, up to LOST_DISKS times.
 * The removal that a readmission makes does not count for CHANGES.
 */

/* The rules that OMITTED can name. */
#define EMPTY_MEMBER_WAITS 1
#define VOTES_FROM_POSITION 2
#define ADOPTS_TERM 3
#define CAMPAIGNS_FROM_POSITION 4
#define ANSWER_FOLLOWS_COMMIT 5
#define QUORUM_CONFIRMS_ANSWER 6

#define WIPED 2

byte lost_disks, votes_from, answer, asked_leader = 3, confirmed;    /* 3 is NOBODY */
bit is_empty;

#define SERVES(member) ((member) != WIPED || !is_empty)
#define MAY_CAMPAIGN(candidate) \
    ((candidate) != WIPED || LOG_END(WIPED) >= votes_from || OMITS(CAMPAIGNS_FROM_POSITION))
#define MAY_VOTE(voter, candidate) ((voter) != WIPED || LOG_END(candidate) >= votes_from || \
    LOG_END(WIPED) >= votes_from || OMITS(VOTES_FROM_POSITION))
#define IS_HELD(leader, at) false

#include "raft.pml"

inline on_resign(member) {
    if
    :: asked_leader == member ->
        asked_leader = NOBODY;
        confirmed = 0
    :: else
    fi
}

inline on_arrival(member) { skip }
inline on_elected(leader) { skip }
inline on_restart(member) { skip }

inline lose_disk() { d_step {
    lost_disks < LOST_DISKS && !is_empty ->
    printf("2 loses its disk\n");
    lost_disks++;
    resign(WIPED);
    term[WIPED] = 0;
    voted_for[WIPED] = NOBODY;
    commit_index[WIPED] = 0;
    cut_log(WIPED, 0);
    read_configurations(WIPED);
    votes_from = 0;
    is_empty = !OMITS(EMPTY_MEMBER_WAITS)
} }

/* The leader removes the server. If it is no member, a quorum confirms that this leader leads. */
inline ask_for_readmission(leader) { d_step {
    is_empty && !answer && asked_leader == NOBODY && MAY_CHANGE(leader) ->
    printf("2 asks %d for readmission\n", leader);
    asked_leader = leader;
    if
    :: IS_IN(latest_members[leader], WIPED) ->
        change_members(leader, WIPED, WITHOUT(latest_members[leader], WIPED));
        confirmed = ALL_VOTERS
    :: else -> confirmed = (OMITS(QUORUM_CONFIRMS_ANSWER) -> ALL_VOTERS : BIT(leader))
    fi
} }

inline confirm(member) { d_step {
    asked_leader != NOBODY && SERVES(member) && term[member] == term[asked_leader] ->
    confirmed = confirmed | BIT(member)
} }

inline send_answer() { d_step {
    asked_leader != NOBODY && IS_QUORUM(latest_members[asked_leader], confirmed) &&
    (latest_at[asked_leader] <= commit_index[asked_leader] || OMITS(ANSWER_FOLLOWS_COMMIT)) ->
    answer = POSITION(term[asked_leader], commit_index[asked_leader]);
    printf("%d answers with index %d\n", asked_leader, commit_index[asked_leader]);
    asked_leader = NOBODY;
    confirmed = 0
} }

inline store_answer() { d_step {
    answer ->
    printf("2 stores the position, and serves\n");
    votes_from = answer;
    term[WIPED] = (OMITS(ADOPTS_TERM) -> 0 : TERM_OF(answer));
    answer = 0;
    is_empty = 0
} }

active proctype cluster() {
    if
    :: begin(0)
    :: begin(WIPED)
    fi;
end:
    do
    RAFT_STEPS
    :: ask_for_readmission(0)
    :: ask_for_readmission(1)
    :: confirm(0)
    :: confirm(1)
    :: lose_disk()
    :: send_answer()
    :: store_answer()
    od
}
