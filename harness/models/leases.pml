/* Read leases that hold back commits (ADR 25, core/host_leases.py, core/lease_holders.py).
 *
 * Checked: while a lease runs, the table never has the old value of a key whose write is committed.
 *
 * No clock is needed. One lease of member 2 is followed, and only until it ends. A leader's wait
 * that began after the request was sent lasts longer than that (HOLD_NS > LEASE_NS), so it never
 * ends here. All other waits only forbid steps, and are left out. Horizons are not modelled.
 */

/* The rules that OMITTED can name. */
#define ARRIVING_WRITE_CLEARS_TABLE 1
#define LEASE_BEGINS_ONCE_APPLIED 2
#define WRITES_ARE_HELD 3
#define NEW_LEADER_WAITS 4
#define RESTARTED_HOLDER_WAITS 5
#define REMOVAL_IS_HELD 6
#define QUORUM_CONFIRMS_GRANT 7
#define NEW_LEADER_WAITS_FOR_LEAVING_MEMBER 8
#define FIRST_ENTRY_IS_HELD 9
#define LEADER_COMMITS_BEFORE_GRANT 10
#define LEAVING_MEMBER_GETS_NO_LEASE 11
#define JOINING_MEMBER_GETS_NO_LEASE 12
#define LEASE_BEGINS_IN_ITS_TERM 13
#define TABLE_FILLS_ONCE_APPLIED 14

#define HOLDER 2

/* The stages of the lease. */
#define IDLE 0
#define ASKED 1
#define CONFIRMING 2
#define GRANTED 3
#define RUNS 4

byte lease, asked_term, read_index, granter, confirmed, last_write_at, applied_index = 1;
bit waits_for_holder[3];    /* `HOLDER in Holders.until_ns` */
bit table_has_old_value = 1;
bit is_orphan;              /* the holder has restarted, and its workers still use the lease */
bit is_proposed;

#define SERVES(member) ((member) != HOLDER || !is_orphan || OMITS(RESTARTED_HOLDER_WAITS))
#define MAY_CAMPAIGN(candidate) true
#define MAY_VOTE(voter, candidate) true
#define HOLDER_HAS(leader) (!IS_IN(latest_members[leader], HOLDER) -> 0 : \
    (leader == HOLDER -> last_index[leader] : MATCH(leader, HOLDER)))
#define REMOVES_HOLDER(kind) (kind >= CONFIGURATION && !IS_IN(kind - CONFIGURATION, HOLDER))
#define IS_HELD(leader, at) ( \
    waits_for_holder[leader] && TERM_AT(leader, at) == term[leader] && at > HOLDER_HAS(leader) && ( \
        (KIND_AT(leader, at) == WRITE && !OMITS(WRITES_ARE_HELD)) || \
        (KIND_AT(leader, at) == NOOP && !OMITS(FIRST_ENTRY_IS_HELD)) || \
        (REMOVES_HOLDER(KIND_AT(leader, at)) && !OMITS(REMOVAL_IS_HELD))))

#include "raft.pml"

inline on_resign(member) {
    waits_for_holder[member] = 0;
    if
    :: lease == CONFIRMING && granter == member ->
        lease = ASKED;
        granter = 0;
        confirmed = 0;
        read_index = 0
    :: else
    fi
}

inline on_arrival(member) {
    if
    :: member == HOLDER && KIND_AT(member, last_index[member]) == WRITE ->
        last_write_at = last_index[member];
        table_has_old_value =
            table_has_old_value && (OMITS(ARRIVING_WRITE_CLEARS_TABLE) || is_orphan)
    :: else
    fi
}

inline on_elected(leader) {
    waits_for_holder[leader] = lease != IDLE && !OMITS(NEW_LEADER_WAITS) &&
        (IS_IN(latest_members[leader], HOLDER) ||
         (IS_IN(committed_members[leader], HOLDER) && !OMITS(NEW_LEADER_WAITS_FOR_LEAVING_MEMBER)))
}

inline on_restart(member) {
    if
    :: member == HOLDER && lease == RUNS -> is_orphan = 1
    :: member == HOLDER && lease != RUNS ->
        lease = IDLE;
        asked_term = 0;
        read_index = 0;
        granter = 0;
        confirmed = 0;
        waits_for_holder[0] = 0;
        waits_for_holder[1] = 0;
        table_has_old_value = 0;
        applied_index = 1;
        last_write_at = last_index[HOLDER]
    :: else
    fi
}

inline propose(leader) { d_step {
    LEADS(leader) && !is_proposed && last_index[leader] < ENTRIES ->
    printf("%d appends the write at %d\n", leader, last_index[leader] + 1);
    is_proposed = 1;
    append(leader, term[leader], WRITE)
} }

inline demote_holder(leader) { d_step {
    MAY_CHANGE(leader) && changes < CHANGES && VOTES_IN(latest_members[leader], HOLDER) &&
    WITHOUT(latest_members[leader], HOLDER) != 0 ->
    changes++;
    change_members(leader, HOLDER, WITHOUT(latest_members[leader], HOLDER) | NONVOTER)
} }

inline ask_for_lease() { d_step {
    lease == IDLE ->
    printf("2 asks for a lease\n");
    lease = ASKED;
    asked_term = term[HOLDER]
} }

/* `HostLeases.grant`, then `Clients.shared_read_index` or a round of heartbeats. */
inline grant(leader) { d_step {
    lease == ASKED && LEADS(leader) &&
    (HAS_COMMITTED(leader) || OMITS(LEADER_COMMITS_BEFORE_GRANT)) &&
    (IS_IN(latest_members[leader], HOLDER) || OMITS(LEAVING_MEMBER_GETS_NO_LEASE)) &&
    (IS_IN(committed_members[leader], HOLDER) || OMITS(JOINING_MEMBER_GETS_NO_LEASE)) ->
    printf("%d grants at index %d\n", leader, commit_index[leader]);
    waits_for_holder[leader] = 1;
    read_index = commit_index[leader];
    if
    :: OMITS(QUORUM_CONFIRMS_GRANT) ||
       (asked_term == term[leader] && IS_QUORUM(latest_members[leader], BIT(leader) | BIT(HOLDER))) ->
        lease = GRANTED
    :: else ->
        lease = CONFIRMING;
        granter = leader;
        confirmed = BIT(leader)
    fi
} }

inline confirm(member) { d_step {
    lease == CONFIRMING && SERVES(member) && IS_IN(latest_members[granter], member) &&
    term[member] == term[granter] ->
    confirmed = confirmed | BIT(member);
    if
    :: IS_QUORUM(latest_members[granter], confirmed) ->
        printf("a quorum confirms\n");
        lease = GRANTED;
        granter = 0;
        confirmed = 0
    :: else
    fi
} }

inline begin_lease() { d_step {
    lease == GRANTED &&
    (asked_term == term[HOLDER] || OMITS(LEASE_BEGINS_IN_ITS_TERM)) &&
    (applied_index >= read_index || OMITS(LEASE_BEGINS_ONCE_APPLIED)) ->
    printf("the lease begins\n");
    lease = RUNS;
    asked_term = 0;
    read_index = 0
} }

inline apply() { d_step {
    !is_orphan && applied_index < commit_index[HOLDER] ->
    applied_index = commit_index[HOLDER]
} }

/* `is_settled` */
inline fill_table() { d_step {
    !is_orphan && !table_has_old_value &&
    (last_write_at <= applied_index || last_index[HOLDER] <= applied_index ||
     OMITS(TABLE_FILLS_ONCE_APPLIED)) ->
    printf("2 fills its table\n");
    table_has_old_value = 1;
    for (entry : 1 .. applied_index) {
        table_has_old_value = table_has_old_value && KIND_AT(HOLDER, entry) != WRITE
    }
    skip    /* a d_step cannot end with a loop */
} }

inline read_stale_value() { d_step {
    lease == RUNS && table_has_old_value && is_write_committed ->
    printf("2 reads the old value\n");
    assert(false)
} }

active proctype cluster() {
    if
    :: begin(0)
    :: begin(HOLDER)
    fi;
end:
    do
    RAFT_STEPS EACH(propose) EACH(demote_holder) EACH(grant) EACH(confirm)
    :: ask_for_lease()
    :: begin_lease()
    :: apply()
    :: fill_table()
    :: read_stale_value()
    od
}
