/* Raft for three members with single changes of members, transcribed from rafthttp/raft/core.
 *
 * Checked: one leader in each term, one committed entry for each index, no committed entry is cut.
 *
 * One step is one request with its effect. A request that is never made is a lost one, and a
 * deposed leader goes on until it hears of a later term. Votes are collected one by one.
 * Left out, because they only forbid steps: pre-votes, loyalty to a leader, outsiders.
 * Left out, and so unchecked: snapshots, writes that are not durable yet, messages that outlive
 * their sender's role.
 *
 * The command line defines the bounds ENTRIES, TERMS, CHANGES and RESTARTS, and may name a rule in
 * OMITTED. The including model defines SERVES, MAY_CAMPAIGN, MAY_VOTE and IS_HELD before this file,
 * and the inlines on_resign, on_arrival, on_elected and on_restart after it.
 */
#ifndef OMITTED
#define OMITTED 0
#endif
#define OMITS(rule) (OMITTED == rule)

#define FOLLOWER 0
#define CANDIDATE 1
#define LEADER 2

#define NOBODY 3

/* The kind of an entry. A configuration adds its members to the kind. */
#define NOOP 1
#define WRITE 2
#define CONFIGURATION 64

/* A set of members has a bit for each voter, and NONVOTER if member 2 is in it without a vote. */
#define BIT(member) (1 << (member))
#define ALL_VOTERS 7
#define NONVOTER 8
#define COUNT(set) (((set) & 1) + (((set) >> 1) & 1) + (((set) >> 2) & 1))
#define VOTES_IN(set, member) (((set) & BIT(member)) != 0)
#define IS_IN(set, member) (VOTES_IN(set, member) || ((member) == 2 && ((set) & NONVOTER) != 0))
#define IS_QUORUM(set, agreeing) (2 * COUNT((set) & (agreeing)) > COUNT(set))
#define WITHOUT(set, member) \
    ((set) & ~BIT(member) & ((member) == 2 -> ALL_VOTERS : ALL_VOTERS | NONVOTER))

/* A position in a log is one number, in which the term counts first. */
#define POSITION(of_term, at) ((of_term) * 16 + (at))
#define TERM_OF(position) ((position) / 16)

#define TERM_AT(member, at) entry_term[(member) * (ENTRIES + 1) + (at)]
#define KIND_AT(member, at) entry_kind[(member) * (ENTRIES + 1) + (at)]
#define MATCH(leader, peer) match_index[(leader) * 3 + (peer)]
#define LOG_END(member) POSITION(TERM_AT(member, last_index[member]), last_index[member])
#define LEADS(member) (role[member] == LEADER && SERVES(member))
#define HAS_COMMITTED(leader) (TERM_AT(leader, commit_index[leader]) == term[leader])
#define MAY_CHANGE(leader) (LEADS(leader) && HAS_COMMITTED(leader) && \
    latest_at[leader] <= commit_index[leader] && last_index[leader] < ENTRIES)
#define HAS(leader, member, at) \
    (((leader) == (member) || MATCH(leader, member) >= (at)) -> BIT(member) : 0)
#define HAVING(leader, at) (HAS(leader, 0, at) | HAS(leader, 1, at) | HAS(leader, 2, at))

byte term[3], role[3], voted_for[3], votes[3];
byte last_index[3], commit_index[3], match_index[9];
byte entry_term[3 * (ENTRIES + 1)], entry_kind[3 * (ENTRIES + 1)];
/* These follow from a member's log (read_configurations). */
byte latest_members[3], latest_at[3], committed_members[3];
byte changes, restarts;
/* Only the checks use these. */
byte committed_term[ENTRIES + 1], terms_with_leader;
bit is_write_committed;
/* These count only within a step, and are no part of a state. */
hidden byte entry, up_to, shown_commit, new_members, founder;

inline read_configurations(member) {
    latest_members[member] = 0;
    latest_at[member] = 0;
    committed_members[member] = 0;
    for (entry : 1 .. last_index[member]) {
        if
        :: KIND_AT(member, entry) >= CONFIGURATION ->
            latest_members[member] = KIND_AT(member, entry) - CONFIGURATION;
            latest_at[member] = entry;
            committed_members[member] =
                (entry <= commit_index[member] -> latest_members[member] : committed_members[member])
        :: else
        fi
    }
}

inline resign(member) {
    role[member] = FOLLOWER;
    votes[member] = 0;
    MATCH(member, 0) = 0;
    MATCH(member, 1) = 0;
    MATCH(member, 2) = 0;
    on_resign(member)
}

inline learn_term(member, heard_term) {
    if
    :: heard_term > term[member] ->
        term[member] = heard_term;
        voted_for[member] = NOBODY;
        resign(member)
    :: else
    fi
}

inline cut_log(member, kept) {
    for (entry : kept + 1 .. ENTRIES) {
        TERM_AT(member, entry) = 0;
        KIND_AT(member, entry) = 0
    }
    last_index[member] = kept
}

inline append(member, of_term, kind) {
    last_index[member]++;
    TERM_AT(member, last_index[member]) = of_term;
    KIND_AT(member, last_index[member]) = kind;
    read_configurations(member);
    on_arrival(member)
}

inline win_if_quorum(candidate) {
    if
    :: IS_QUORUM(latest_members[candidate], votes[candidate]) && last_index[candidate] < ENTRIES ->
        assert((terms_with_leader & BIT(term[candidate])) == 0);    /* one leader in a term */
        terms_with_leader = terms_with_leader | BIT(term[candidate]);
        role[candidate] = LEADER;
        votes[candidate] = 0;
        append(candidate, term[candidate], NOOP);
        on_elected(candidate)
    :: else
    fi
}

inline change_members(leader, changed, members) {
    new_members = members;
    printf("%d appends the members %d at %d\n", leader, new_members, last_index[leader] + 1);
    MATCH(leader, changed) = (IS_IN(new_members, changed) -> MATCH(leader, changed) : 0);
    append(leader, term[leader], CONFIGURATION + new_members)
}

/* The steps. Each begins with the condition under which it can happen. */

inline campaign(candidate) { d_step {
    SERVES(candidate) && MAY_CAMPAIGN(candidate) &&
    term[candidate] < TERMS && last_index[candidate] < ENTRIES &&
    VOTES_IN(latest_members[candidate] | committed_members[candidate], candidate) ->
    printf("%d campaigns in term %d\n", candidate, term[candidate] + 1);
    term[candidate]++;
    resign(candidate);
    role[candidate] = CANDIDATE;
    voted_for[candidate] = candidate;
    votes[candidate] = BIT(candidate);
    win_if_quorum(candidate)
} }

inline vote(candidate, voter) { d_step {
    role[candidate] == CANDIDATE && SERVES(candidate) && SERVES(voter) &&
    VOTES_IN(latest_members[candidate], voter) && (votes[candidate] & BIT(voter)) == 0 &&
    MAY_VOTE(voter, candidate) && LOG_END(candidate) >= LOG_END(voter) &&
    (term[candidate] > term[voter] ||
     (term[candidate] == term[voter] &&
      (voted_for[voter] == NOBODY || voted_for[voter] == candidate))) ->
    printf("%d votes for %d\n", voter, candidate);
    learn_term(voter, term[candidate]);
    voted_for[voter] = candidate;
    votes[candidate] = votes[candidate] | BIT(voter);
    win_if_quorum(candidate)
} }

/* Any request or answer that only shows a later term. */
inline show_term(sender, receiver) { d_step {
    SERVES(sender) && SERVES(receiver) && term[sender] > term[receiver] ->
    printf("%d hears of term %d\n", receiver, term[sender]);
    learn_term(receiver, term[sender])
} }

/* The leader sends the first entry that the peer lacks, if any, and its commit index. */
inline replicate(leader, peer) { d_step {
    LEADS(leader) && SERVES(peer) && IS_IN(latest_members[leader], peer) &&
    term[peer] <= term[leader] ->
    learn_term(peer, term[leader]);
    resign(peer);
    up_to = 0;
    do
    :: up_to < last_index[leader] && up_to < last_index[peer] &&
       TERM_AT(leader, up_to + 1) == TERM_AT(peer, up_to + 1) -> up_to++
    :: else -> break
    od;
    if
    :: up_to < last_index[leader] ->
        assert(up_to >= commit_index[peer]);                      /* no committed entry is cut */
        cut_log(peer, up_to);
        up_to++;
        append(peer, TERM_AT(leader, up_to), KIND_AT(leader, up_to))
    :: else
    fi;
    MATCH(leader, peer) = up_to;
    shown_commit = (commit_index[leader] < up_to -> commit_index[leader] : up_to);
    commit_index[peer] = (shown_commit > commit_index[peer] -> shown_commit : commit_index[peer]);
    read_configurations(peer);
    printf("%d sends %d its log up to %d\n", leader, peer, up_to)
} }

inline commit(leader) { d_step {
    LEADS(leader) && commit_index[leader] < last_index[leader] ->
    up_to = commit_index[leader];
    do
    :: up_to < last_index[leader] && !IS_HELD(leader, up_to + 1) &&
       IS_QUORUM(latest_members[leader], HAVING(leader, up_to + 1)) -> up_to++
    :: else -> break
    od;
    if
    :: up_to > commit_index[leader] && TERM_AT(leader, up_to) == term[leader] ->
        printf("%d commits up to %d\n", leader, up_to);
        commit_index[leader] = up_to;
        for (entry : 1 .. up_to) {
            /* one committed entry for each index */
            assert(committed_term[entry] == 0 || committed_term[entry] == TERM_AT(leader, entry));
            committed_term[entry] = TERM_AT(leader, entry);
            is_write_committed = is_write_committed || KIND_AT(leader, entry) == WRITE
        }
        read_configurations(leader);
        if
        :: !VOTES_IN(latest_members[leader], leader) && latest_at[leader] <= up_to ->
            resign(leader)
        :: else
        fi
    :: else
    fi
} }

inline remove_member(leader, member) { d_step {
    MAY_CHANGE(leader) && changes < CHANGES && IS_IN(latest_members[leader], member) &&
    (latest_members[leader] & ALL_VOTERS) != BIT(member) ->
    changes++;
    change_members(leader, member, WITHOUT(latest_members[leader], member))
} }

inline add_voter(leader, member) { d_step {
    MAY_CHANGE(leader) && changes < CHANGES && !VOTES_IN(latest_members[leader], member) ->
    changes++;
    change_members(leader, member, WITHOUT(latest_members[leader], member) | BIT(member))
} }

/* The stored commit index may be as old as the first one. */
inline restart(member) { d_step {
    SERVES(member) && restarts < RESTARTS ->
    printf("%d restarts\n", member);
    restarts++;
    resign(member);
    commit_index[member] = (commit_index[member] > 0 -> 1 : 0);
    read_configurations(member);
    on_restart(member)
} }

#define EACH(step) :: step(0) :: step(1) :: step(2)
#define PAIRS(step) \
    :: step(0, 1) :: step(0, 2) :: step(1, 0) :: step(1, 2) :: step(2, 0) :: step(2, 1)
#define ALL_PAIRS(step) PAIRS(step) :: step(0, 0) :: step(1, 1) :: step(2, 2)
#define RAFT_STEPS EACH(campaign) PAIRS(vote) PAIRS(show_term) PAIRS(replicate) EACH(commit) \
    ALL_PAIRS(remove_member) PAIRS(add_voter) EACH(restart)

/* All three vote and have entry 1, which is committed in term 1. */
inline begin(leader) { d_step {
    for (founder : 0 .. 2) {
        term[founder] = 1;
        voted_for[founder] = leader;
        last_index[founder] = 1;
        commit_index[founder] = 1;
        TERM_AT(founder, 1) = 1;
        KIND_AT(founder, 1) = CONFIGURATION + ALL_VOTERS;
        read_configurations(founder);
        MATCH(leader, founder) = (founder == leader -> 0 : 1)
    }
    role[leader] = LEADER;
    terms_with_leader = BIT(1);
    committed_term[1] = 1;
    printf("%d leads\n", leader)
} }
