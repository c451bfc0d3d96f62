"""Names the kind of a device by its browser's ``User-Agent``, so that a patient can tell passkeys apart."""

# The first match counts: Android also says "Linux", Edge also "Chrome/", and Chrome also "Safari/".
_SYSTEMS = {
    "iPhone": "iPhone",
    "iPad": "iPad",
    "Android": "Android",
    "CrOS": "Chromebook",
    "Windows": "Windows",
    "Macintosh": "Mac",
    "Linux": "Linux",
}
_BROWSERS = {
    "Edg/": "Edge",
    "EdgA/": "Edge",
    "EdgiOS/": "Edge",
    "OPR/": "Opera",
    "SamsungBrowser/": "Samsung Internet",
    "Firefox/": "Firefox",
    "FxiOS/": "Firefox",
    "CriOS/": "Chrome",
    "Chrome/": "Chrome",
    "Safari/": "Safari",
}


def device_name_from_user_agent(user_agent: str) -> str:
    """Return a name such as "iPhone, Safari", or an empty one. It has only words of this file, never the sender's."""
    found = (next((name for sign, name in each.items() if sign in user_agent), "") for each in (_SYSTEMS, _BROWSERS))
    return ", ".join(filter(None, found))
