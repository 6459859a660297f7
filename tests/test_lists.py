from canary.lists import first_names_text, number_text, short_list_text


def test_a_list_in_a_sentence_never_counts_a_single_name():
    texts = [short_list_text("abcd"[:length], 3, "or") for length in range(5)]
    assert texts == ["", "a", "a or b", "a, b or c", "a, b or 2 more"]


def test_names_beyond_the_first_ones_are_counted():
    assert [first_names_text(names, 2) for names in ("", "ab", "abc")] == ["", "a, b", "a, b and 1 more"]


def test_a_noun_agrees_with_its_number():
    assert [number_text(count, "canary") for count in (0, 1, 2)] == ["0 canaries", "1 canary", "2 canaries"]
    assert number_text(2, "route") == "2 routes"
