"""Decides whether a login, a registration or a new session may be attempted now.

A chat locks an account, or bans an address, after a few wrong passwords. So a refusal starts a pause, which
ends early only if the secret changes. One refusal does not show whether the account, the node or the secret
is at fault. So refusals in a row are counted for each of the three, and the pause spreads from the account to
its node, and from there to all nodes.

An agent keeps the pauses in its journal. A password that has never worked is probably mistyped, and gets
only three attempts in all its runs. Pauses do not help if a chat counts failed logins for ever, so the logins
of an account also stop after four refusals in a row.

A token locks no account, and a faulty node may refuse a valid one. Its pauses are short, and concern one user
at one node.
"""

from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import AbstractContextManager, asynccontextmanager, contextmanager
from dataclasses import dataclass, field
from hashlib import sha256
from math import inf

import trio

from canary.config import Shard
from canary.drivers import AttachError, LoginHeld, Unauthorized
from canary.drivers.codes import LOGIN, TIMEOUT
from canary.drivers.logins.limits import Limit, limit_behind, short_pause_s
from canary.drivers.logins.memory import STORED, RefusalLog, digest, refusal_log
from canary.drivers.net.pinning import PIN
from canary.drivers.net.stopwatch import own_wait
from canary.events.passwords import LoginScope, Passwords, StoredPause

PASSWORD_PAUSES_S = (45.0, 180.0, 720.0, 2880.0, 3900.0)
"""The pauses after refusals in a row. The first ends before the agent reports itself as blind, so a single
wrong answer alerts no operator. The last is repeated, and is longer than the hour for which ejabberd
remembers a failed login.
"""
NODE_REFUSALS, SHARD_REFUSALS = 2, 5
"""The refusals in a row after which no account tries the password at that node, and at any node."""
ATTEMPTS_MAX = 3
"""For a password that has never worked."""
REFUSALS_MAX = 4
"""For one account. Mattermost locks it after 10, which two agents and one check do not reach."""
EVIDENCE_S = 60.0
"""For this time after a refusal, a login that is held back fails with the chat's answer.

Later the chat may have recovered.
"""

CHECK_ADVICE = "run `canary check` with the agent's journal in CANARY_JOURNAL"

TOKEN_PAUSE_MAX_S = 16.0
"""The longest pause after a refused token. The end of an incident is noticed this much later."""

ACCOUNT_WAIT_S = 3.0
"""How long a login waits for another one of the same account. It must leave time within the 5 s of a call."""
NODE_WAIT_S = 1.0
"""How long a login waits for those of other accounts at its node, and how long a success lets them all run at
once.
"""


@dataclass(slots=True)
class _LoginPause:
    """The refusals in a row within one scope."""

    refusals: int
    error: AttachError
    refused_at: float
    lasts_s: float

    @property
    def left_s(self) -> float:
        return self.refused_at + self.lasts_s - trio.current_time()


@dataclass(slots=True)
class _ChatMemory:
    """What one chat has refused. It outlasts a driver, so that a reload ends no pause."""

    passwords: dict[LoginScope, _LoginPause] = field(default_factory=dict)
    limits: dict[str, Limit] = field(default_factory=dict)
    """By the kind of request."""
    account_turns: dict[str, trio.Lock] = field(default_factory=dict)
    """By account. The copies of a shard that a gate runs may share one."""
    has_accepted: bool = False
    """Whether it has accepted any password."""


_memories = trio.lowlevel.RunVar[dict[str, _ChatMemory]]("refused logins")
"""By the name and by each address of a shard, because a reload may change either."""


def _node_at(url: str) -> str:
    """Return what identifies the node of a login. With `address_per_node`, all nodes have one URL."""
    pin = PIN.get()
    return url if pin is None else f"{url} at {pin.address}"


def _is_unauthorized(error: AttachError) -> bool:
    return isinstance(error, Unauthorized)


def _stopped_text(attempts: int, advice: str) -> str:
    return (
        f"canary has stopped after {attempts} attempts, so that no account is locked. Correct the secret, or "
        f"repair the account and {advice}"
    )


class LoginPolicy:
    """The pauses of one shard. A driver puts each attempt into a block of `password`, `token` or `limited`.

    During a pause the block does not run. It raises the chat's last answer if that is recent and more than a
    single event, so that an outage of the login still counts against the chat. Otherwise it raises LoginHeld.

    `settings` are what the login depends on besides the shard's secret and options. A change of any of them
    ends the pauses. Their `repr` must be the same in each process.
    """

    def __init__(self, shard: Shard, settings: object = None) -> None:
        self._shard = shard
        self._settings = sha256(repr((sorted(shard.options.items()), settings)).encode()).hexdigest()[:6]
        self._found_memory: _ChatMemory | None = None
        self._tokens: dict[tuple[str, str], tuple[str, _LoginPause]] = {}
        """By user and address: the fingerprint of the secret at the last refusal, and the pause."""
        self._accounts: set[str] = set()
        self._failed_logins: set[tuple[str, str]] = set()
        """Each account and node whose last login has failed."""
        self._apart: set[str] = set()
        self._node_turns: dict[str, trio.Lock] = {}
        self._accepted_at: dict[str, float] = {}
        """When each address last accepted the password."""

    @property
    def _memory(self) -> _ChatMemory:
        # Found at the first use, because a driver may be created outside `trio.run`.
        if self._found_memory is None:
            memories = _memories.get({})
            _memories.set(memories)
            names = [self._shard.name, *self._shard.urls]
            known = [memories[name] for name in names if name in memories]
            self._found_memory = known[0] if known else _ChatMemory(self._stored_pauses())
            memories.update(dict.fromkeys(names, self._found_memory))
        return self._found_memory

    def _fingerprint(self) -> str:
        return digest(self._shard.secret.reveal()) + self._settings

    # --- the journal -------------------------------------------------------------------------------------

    @property
    def _record(self) -> Passwords:
        """The shard's record in the journal. Outside an agent it is always empty."""
        stored = STORED.get()
        return Passwords() if stored is None else stored.by_shard.setdefault(self._shard.name, Passwords())

    def _stored_pauses(self) -> dict[LoginScope, _LoginPause]:
        if (stored := STORED.get()) is None:
            return {}
        pauses = {}
        for pause in self._record.pauses:
            error = AttachError(pause.reason, violation=True, code=LOGIN)
            refused_at = min(pause.refused_wall - stored.wall_offset_s, trio.current_time())
            pauses[pause.scope] = _LoginPause(pause.refusals, error, refused_at, pause.lasts_s)
        return pauses

    def _store_pauses(self) -> None:
        if (stored := STORED.get()) is None:
            return
        # A start with a password that has never worked must end with the chat's answer, and not wait.
        self._record.pauses = [
            StoredPause(
                scope, one.refusals, str(one.error), one.refused_at + stored.wall_offset_s, one.lasts_s
            )
            for scope, one in self._memory.passwords.items()
            if scope.secret not in self._record.refusals
        ]

    def _require_attempt_left(self) -> None:
        answers = self._record.refusals.get(self._fingerprint(), [])
        if len(answers) < ATTEMPTS_MAX:
            return
        remedy = _stopped_text(ATTEMPTS_MAX, CHECK_ADVICE)
        if self._record.accepted:  # an old answer is no evidence against a chat that has worked
            raise LoginHeld(f"{remedy}: {answers[-1]}", PASSWORD_PAUSES_S[0], code=LOGIN)
        raise Unauthorized(answers[-1], remedy, code=LOGIN)

    # --- chats that never forget a refusal ------------------------------------------------------------------

    def _log_of(self, account: str) -> RefusalLog | None:
        if not self._shard.driver.may_lock_accounts:
            return None
        return refusal_log(account, self._fingerprint(), *sorted(self._shard.urls))

    def _require_few_refusals(self, account: str) -> None:
        log = self._log_of(account)
        if log is not None and len(answers := log.answers()) >= REFUSALS_MAX:
            # A whole path or a long name may look like a token, which drivers mask in their errors.
            advice = f"delete the file {log.path.name} in ~/.local/state/canary, or below $XDG_STATE_HOME"
            raise Unauthorized(answers[-1], _stopped_text(REFUSALS_MAX, advice), code=LOGIN)
        pause = self._memory.passwords.get(LoginScope(self._fingerprint(), account))
        if pause is not None and pause.refusals >= REFUSALS_MAX and self._shard.driver.may_lock_accounts:
            remedy = _stopped_text(REFUSALS_MAX, f"{CHECK_ADVICE}, then restart the agent")
            raise LoginHeld(f"{remedy}: {pause.error}", PASSWORD_PAUSES_S[0], code=LOGIN)

    # --- limits ---------------------------------------------------------------------------------------------

    def limited(self, kind: str, url: str, user: str = "") -> AbstractContextManager[None]:
        """Run a block unless the chat at `url` has asked to wait with this `kind` of request.

        One kind is `registration`.
        TooManyLogins, and a websocket handshake that asks to wait, start the wait. They become LoginHeld, or
        LockedOut if the wait counts against the chat. Pass the `user` if the request names one.
        """
        return self._memory.limits.setdefault(kind, Limit(kind)).respected(_node_at(url), user)

    # --- tokens ---------------------------------------------------------------------------------------------

    @contextmanager
    def token(self, user: str, url: str) -> Iterator[None]:
        """Run a block that opens a session with a token.

        Unauthorized starts a pause, and limits apply as in `limited`.
        """
        key, refusals = (user, _node_at(url)), 0
        if key in self._tokens:
            fingerprint, pause = self._tokens[key]
            if fingerprint == self._fingerprint():
                refusals = pause.refusals
                if pause.left_s > 0:
                    raise pause.error.as_unsent()
        try:
            with self.limited("session", url, user):
                yield
        except Unauthorized as error:
            lasts_s = min(short_pause_s(refusals + 1), TOKEN_PAUSE_MAX_S)
            pause = _LoginPause(refusals + 1, error, trio.current_time(), lasts_s)
            self._tokens[key] = self._fingerprint(), pause
            raise
        self._tokens.pop(key, None)

    # --- passwords ------------------------------------------------------------------------------------------

    @asynccontextmanager
    async def password(
        self,
        account: str,
        url: str,
        is_refusal: Callable[[AttachError], bool] = _is_unauthorized,
        is_proof: bool = True,
    ) -> AsyncIterator[None]:
        """Run a block that presents the shard's secret as the password of `account`.

        Limits apply as in `limited`. An error for which `is_refusal` is true starts a pause. Unset `is_proof`
        if the chat answers a wrong password like the right one, and call `record_success` or `record_refusal`
        when the result is known.
        """
        self._require_no_pause(account, url)
        async with self._account_turn(account, url), self._node_turn(url):
            self._require_no_pause(account, url)  # an attempt that had its turn before may have been refused
            self._require_attempt_left()
            with self.limited("login", url, account):
                try:
                    yield
                except AttachError as error:
                    if limit_behind(error) is None and is_refusal(error):
                        self.record_refusal(account, url, error)
                    raise
            if is_proof:
                self.record_success(account, url)

    def keep_apart(self, account: str) -> None:
        """Let the refusals of an account that may not exist pause no other account."""
        self._apart.add(account)

    def was_refused(self, account: str) -> bool:
        """Return whether the chat refused the present secret at the last login of `account`."""
        return LoginScope(self._fingerprint(), account) in self._memory.passwords

    def require_unrefused(self, remedy: str) -> None:
        """Raise Unauthorized if the chat has refused the present secret, and has never accepted a password.

        `Driver.prepare` calls this before it ignores an error, because a pause is no sign that a login works.
        """
        if self._memory.has_accepted or self._record.accepted:
            return
        for scope, pause in self._memory.passwords.items():
            if scope.secret != self._fingerprint():
                continue
            if isinstance(pause.error, Unauthorized):
                raise pause.error.with_traceback(None)
            raise Unauthorized(str(pause.error), remedy, code=LOGIN)

    def record_success(self, account: str, url: str) -> None:
        """End the pauses of the account, of its node and of the shard.

        Other accounts that were refused keep theirs.
        """
        self._accepted_at[url], self._memory.has_accepted = trio.current_time(), True
        self._record.accepted.add(digest(self._shard.secret.reveal()))
        self._record.refusals.pop(self._fingerprint(), None)
        if log := self._log_of(account):
            log.clear()
        if self._memory.passwords:
            for is_repetition in (False, True):
                for scope in self._scopes(account, url, is_repetition):
                    self._memory.passwords.pop(scope, None)
            self._store_pauses()

    def record_refusal(self, account: str, url: str, error: AttachError) -> None:
        """Count a refusal of the password, and start the pauses that follow from it."""
        pauses = self._memory.passwords
        self._accepted_at.pop(url, None)
        if log := self._log_of(account):
            log.add(str(error))
        for scope, tolerated in self._scopes(account, url, self.was_refused(account)).items():
            refusals = pauses[scope].refusals + 1 if scope in pauses else 1
            step = min(refusals - tolerated, len(PASSWORD_PAUSES_S) - 1)
            lasts_s = PASSWORD_PAUSES_S[step] if step >= 0 else 0.0
            pauses[scope] = _LoginPause(refusals, error, trio.current_time(), lasts_s)
        if digest(self._shard.secret.reveal()) not in self._record.accepted:
            self._record.refusals.setdefault(self._fingerprint(), []).append(str(error))
        self._store_pauses()

    def _scopes(self, account: str, url: str, is_repetition: bool) -> dict[LoginScope, int]:
        """Return the scopes of a login, each with how many refusals in a row start its first pause."""
        secret = self._fingerprint()
        if account in self._apart:
            return {LoginScope(secret, account): 1}
        return {
            LoginScope(secret, account): 1,
            LoginScope(secret, url=_node_at(url), is_repetition=is_repetition): NODE_REFUSALS,
            LoginScope(secret, is_repetition=is_repetition): SHARD_REFUSALS,
        }

    def _require_no_pause(self, account: str, url: str) -> None:
        pauses = self._memory.passwords
        scopes = self._scopes(account, url, self.was_refused(account))
        running = [pauses[scope] for scope in scopes if scope in pauses and pauses[scope].left_s > 0]
        if running and (evidence := self._recent_evidence(account, url)) is not None:
            raise evidence.as_unsent()
        self._require_few_refusals(account)
        if not running:
            return
        longest = max(running, key=lambda pause: pause.left_s)
        reason = (
            f"canary pauses this login for {longest.lasts_s:.0f} s or until the secret changes, "
            "so that no account is locked"
        )
        raise LoginHeld(f"{reason}: {longest.error}", longest.left_s, code=LOGIN)

    def _recent_evidence(self, account: str, url: str) -> AttachError | None:
        """Return the chat's last refusal if it is recent, and if further refusals have confirmed it."""
        pauses = self._memory.passwords
        for is_repetition in (False, True):
            for scope, tolerated in self._scopes(account, url, is_repetition).items():
                # If all canaries share one account, no other account can confirm its refusal.
                needed = 2 if scope.account and len(self._accounts) > 1 else tolerated
                pause = pauses.get(scope)
                if pause and pause.refusals >= needed and trio.current_time() < pause.refused_at + EVIDENCE_S:
                    return pause.error
        return None

    @asynccontextmanager
    async def _account_turn(self, account: str, url: str) -> AsyncIterator[None]:
        """Let one login of an account run at a time, however slowly the chat refuses it."""
        self._accounts.add(account)
        turn = self._memory.account_turns.setdefault(account, trio.Lock())
        key = account, _node_at(url)
        if not await _acquire_within(turn, ACCOUNT_WAIT_S):
            if key in self._failed_logins:  # canaries that share an account wait for a login that hangs
                raise AttachError(
                    f"a login of {account} has failed, and the next one has no answer yet", code=TIMEOUT
                )
            raise LoginHeld(f"another login of {account} has no answer yet")
        try:
            yield
        except AttachError, trio.Cancelled:  # the timeout of a call cancels its login
            self._failed_logins.add(key)
            raise
        else:
            self._failed_logins.discard(key)
        finally:
            turn.release()

    @asynccontextmanager
    async def _node_turn(self, url: str) -> AsyncIterator[None]:
        """Let one login at a node go first, because a changed password ends all sessions at once."""
        turn = self._node_turns.setdefault(url, trio.Lock())
        has_turn = await _acquire_within(turn, NODE_WAIT_S)
        if has_turn and trio.current_time() < self._accepted_at.get(url, -inf) + NODE_WAIT_S:
            turn.release()
            has_turn = False
        try:
            yield
        finally:
            if has_turn:
                turn.release()


async def _acquire_within(lock: trio.Lock, wait_s: float) -> bool:
    with trio.move_on_after(wait_s), own_wait():
        await lock.acquire()
        return True
    return False
