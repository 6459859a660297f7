"""The calls that upload, download and delete files.

A file is stored as an event, so every node has it. Its URL names the host that the upload was sent to, and
the same path works on every node. The id in the path is random and takes the place of Stream's signature.
"""

import base64
import uuid
from email import message_from_bytes
from email.policy import HTTP
from urllib.parse import quote

from cluster.node import Node
from cluster.protocol import bad_input, json_object, not_found
from cluster.rest.call import Call, Document, Upload

FILE_PATH = "/files/{id}/{name:path}"


def parse_form(content_type: str, raw: bytes) -> tuple[Document, Upload | None]:
    """Return the field `user` of a multipart form as the arguments of a call, and the form's file."""
    # The standard library parses this format only as a mail.
    form = message_from_bytes(f"content-type: {content_type}\r\n\r\n".encode() + raw, policy=HTTP)
    body = {}
    upload = None
    for part in form.walk():
        name = part.get_param("name", header="content-disposition")
        data = part.get_payload(decode=True)
        if name == "file" and isinstance(data, bytes):
            upload = Upload(part.get_filename() or "file", data)
        elif name == "user" and isinstance(data, bytes):
            body["user"] = json_object(data)
    return body, upload


async def upload_file(call: Call) -> Document:
    """Store a file, and return its URL."""
    if call.upload is None:
        raise bad_input("the request must be multipart/form-data with the field file")
    call.user()  # raises ApiError if the request has no valid user
    await call.node.catch_up()
    file_id = uuid.uuid4().hex
    data = base64.b64encode(call.upload.data).decode()
    await call.node.store_change(call.event(call.channel(), "file.uploaded", file_id=file_id, data=data))
    return {"file": f"http://{call.headers['host']}/files/{file_id}/{quote(call.upload.name, safe='')}"}


async def download(node: Node, file_id: str) -> bytes:
    """Return the content of a file. Raises ApiError if it does not exist."""
    await node.catch_up()
    for channel in node.view.channels.values():
        if file_id in channel.files:
            return node.build.download(channel.files[file_id])
    raise not_found(f"file {file_id} does not exist")


async def delete_file(call: Call) -> Document:
    """Delete the file with the URL in the parameter `url`. Deleting a message keeps its files."""
    url = call.query.get("url", "")
    await call.node.catch_up()
    channel = call.channel()
    file_id = url.partition("/files/")[2].partition("/")[0]
    if file_id not in channel.files:
        raise not_found(f"{channel.cid} has no file {url!r}")
    await call.node.store_change(call.event(channel, "file.deleted", file_id=file_id))
    return {}
