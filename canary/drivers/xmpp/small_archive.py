"""Recognises ejabberd's default archive, which canary's messages would fill.

It is one file of at most 2 GB, from which no client can delete. Once it is full, nothing is archived for any
user. So canary asks such a server not to archive its messages.
"""

from canary.drivers import AttachError, SessionEnded
from canary.drivers.xmpp.extensions import ARCHIVE, software_of
from canary.drivers.xmpp.xmlstream import StanzaError, XmlStream, element

AUTO, ALWAYS = "auto", "always"
"""The values of the option `archive`."""
NOT_ARCHIVED = element("no-permanent-store", {"xmlns": "urn:xmpp:hints"})
"""Keeps a message out of archives. It is still stored for a user who is offline (XEP-0334)."""
PROBLEM = "canary's messages are not archived, because they could fill ejabberd's default archive"
REMEDY = 'give `mod_mam` an SQL database; if it has one, write `archive = "always"` in the shard'
REMARK = f"{PROBLEM}, so lost heartbeats cannot be recognised; {REMEDY}"


async def may_have_small_archive(stream: XmlStream, domain: str) -> bool:
    """Return True for an ejabberd with an archive that does not show an SQL database.

    Only such a database adds a text search to the form of a query. Recent versions add it only for MySQL.
    Raises AttachError.
    """
    if not (await software_of(stream, domain)).get("name", "").lower().startswith("ejabberd"):
        return False
    try:
        form = await stream.ask("get", stream.jid.partition("/")[0], element("query", {"xmlns": ARCHIVE}))
    except StanzaError:
        return False
    except SessionEnded as error:
        raise AttachError(f"the server ended a new session: {error}") from error
    return all(field.get("var") != "withtext" for field in form.iter("{jabber:x:data}field"))
